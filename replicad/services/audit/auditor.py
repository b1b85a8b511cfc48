"""Decide what becomes an audit record (docs/operate/audit.md, docs/understand/adr/0037).

Callers never wait for I/O: events go to a queue, and :mod:`replicad.services.audit.service` sends them.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.hashes import SHA256

from replicad.config.live import LiveConfig
from replicad.config.model import Config
from replicad.config.principals import SHARED_NAME, Principal, time_text
from replicad.core.effects import Lead, Promote, State
from replicad.core.messages import TimeoutNow
from replicad.core.worker import Worker
from replicad.errors import ServiceError
from replicad.node.runtime import Machine
from replicad.process.logger import Logger
from replicad.security.certificates import Identity, parse_certificates
from replicad.security.roles import ALL_ROLES, ANONYMOUS, hash_of
from replicad.security.signing_key import Signer
from replicad.services.audit.queue import AuditQueue, Entries, now_text
from replicad.wire.json_text import to_json

CERTIFICATE_CHECK_S = 1.0  # between two checks of the certificate, which changes without a reload
LOGINS_S = 60.0  # refused logins make at most one record in this time, so attackers cannot fill the disk
RECORD_ENTRIES = 32  # of a change in one record; each has less than 1 KiB
ERROR_CHARS = 1000
RETENTION = "retention"  # recorded whenever any kind of audit.events is: it decides how long all the others last

OwnKeys = tuple[Signer, Identity | None]


class Auditor:
    """Creates this node's audit events. Its own config decides which are recorded, not the master's.

    A change of the config is the difference from the last recorded state, which survives restarts.
    """

    def __init__(
        self,
        live: LiveConfig,
        *,
        own_keys: Callable[[], OwnKeys],
        refused_logins: Callable[[], Mapping[str, int]],
        log: Logger,
    ) -> None:
        """``own_keys`` returns the keys in use, and ``refused_logins`` their number since the start, by reason."""
        self._live, self._own_keys, self._refused_logins = live, own_keys, refused_logins
        self.queue = AuditQueue(Path(live.config.data_dir), log=log)
        self._compared: OwnKeys | None = None  # the keys at the last comparison; None if a comparison is due
        self._campaign: dict[str, object] = {}  # the cause of the current campaign, if there is one
        self._logins, self._logins_since, self._logins_at = Counter[str](), now_text(), time.monotonic()
        live.on_replaced(self._reloaded)

    @property
    def dropped(self) -> int:
        """The number of events that were dropped since the start."""
        return self.queue.dropped

    @property
    def waiting(self) -> int:
        """The number of events that are not known to be in the log."""
        return len(self.queue.events)

    async def run(self) -> None:
        """Detect changes that need no reload, and save the queue after each change, until cancelled."""
        while True:
            if self._own_keys() != self._compared:
                self._compare()
            # If the queue is half full, extend the interval, so that refused logins cannot displace other events.
            if time.monotonic() >= self._logins_at + LOGINS_S and self.queue.room > self.waiting:
                self.count_logins()
            await self.queue.save()
            if self.queue.is_saved:
                with suppress(TimeoutError):
                    async with asyncio.timeout(CERTIFICATE_CHECK_S):
                        await self.queue.wait_for_change()

    async def close(self) -> None:
        """Save the pending events for the next start."""
        self.count_logins()
        await self.queue.save()

    # --- master ---------------------------------------------------------------------------------------------------

    @contextmanager
    def command(self, name: str, **asked: object) -> Iterator[dict[str, object]]:
        """Record an operator's command when the block begins, and its result when it ends.

        The block can add fields to the result. If the caller disconnects first, the result is "unknown".
        """
        result: dict[str, object] = {"result": "unknown"}
        is_wanted = "master" in self._live.config.audit.events
        if is_wanted:
            self.queue.add(name, asked)
        try:
            yield result
            result["result"] = "ok"
        except ServiceError as exc:
            result |= {"result": "error", "error": exc.message[:ERROR_CHARS]}
            raise
        finally:
            if is_wanted:
                self.queue.add(f"{name}_ended", asked | result)

    def campaigns(self, former: Machine, lead: Lead) -> None:
        """Record why this node campaigns. ``former`` is the machine that the new master replaces."""
        if isinstance(former, Worker):
            causes: dict[type, str] = {Promote: "promote", TimeoutNow: "switchover"}
            cause: object = "init" if lead.bootstrap else causes.get(type(former.election.request), "election")
        else:  # a master takes another epoch; if the former one did not open, the cause is still the same
            cause = "promote" if lead.accept_data_loss else self._campaign.get("cause", "voters")
        self._campaign = {"cause": cause, "accept_data_loss": lead.accept_data_loss, "voters": lead.voters}

    def state_changed(self, machine: Machine) -> None:
        """Record that this node has become the master, if it just has."""
        if machine.state is State.OPEN and self._campaign:
            campaign, self._campaign = self._campaign, {}
            if "master" in self._live.config.audit.events:
                self.queue.add("elected", {"epoch": machine.epoch, **campaign})

    # --- logins ---------------------------------------------------------------------------------------------------

    def count_logins(self) -> None:
        """End the current interval, and record its refused logins if there were any."""
        total = Counter(self._refused_logins())
        if (new := total - self._logins) and "logins" in self.queue.known:
            self.queue.add("logins", {"since": self._logins_since, "count": new.total(), "reasons": new})
        self._logins, self._logins_since, self._logins_at = total, now_text(), time.monotonic()

    # --- nodes, keys, tokens --------------------------------------------------------------------------------------

    def _reloaded(self) -> None:
        for name in self._compare():
            self.queue.drop(name)  # the next reload may undo the change before there is room for it

    def _compare(self) -> list[str]:
        """Record the differences between the current config and the last recorded one.

        If they do not fit into the queue, return the names of their events, and leave them for the next comparison.
        """
        config, queue, own_keys = self._live.config, self.queue, self._own_keys()
        before, wanted = queue.known, config.audit.events
        # Compare a disabled kind once more, so that disabling it cannot hide a change in the same reload.
        watched = (*wanted, RETENTION) if wanted else ()
        now = {kind: _entries(kind, config, own_keys) for kind in (*watched, *before)}
        events = [(kind, fields) for kind, entries in now.items() for fields in _changes(before.get(kind), entries)]
        wanted_before = [kind for kind in before if kind != RETENTION]
        if set(wanted_before) != set(wanted):
            self.count_logins()
            events.insert(0, ("audit", {"events": list(wanted), "before": wanted_before}))
        if len(events) > queue.room:
            self._compared = None
            return [name for name, _ in events]
        for name, fields in events:
            queue.add(name, fields)
        self._compared, queue.known = own_keys, {kind: now[kind] for kind in watched}
        return []


def _changes(before: Entries | None, now: Entries) -> Iterator[dict[str, list[Any]]]:
    """Yield the fields of the records that show the difference; without ``before``, all entries."""
    if before is None:
        changes = [("present", entry) for entry in now.values()]
    else:
        changes = [("removed", entry) for key, entry in before.items() if key not in now]
        changes += [("added", entry) for key, entry in now.items() if key not in before]
    for start in range(0, len(changes), RECORD_ENTRIES):
        fields: dict[str, list[Any]] = {}
        for change, entry in changes[start : start + RECORD_ENTRIES]:
            fields.setdefault(change, []).append(entry)
        yield fields


def _entries(kind: str, config: Config, own_keys: OwnKeys) -> Entries:
    """Return the entries of a kind of audit.events. A token affects only the fingerprint, never a record."""
    found: list[tuple[dict[str, Any], str]] = []
    if kind == "nodes":
        found = [(entry, "") for entry in _nodes(config)]
    elif kind == "keys":
        found = [(entry, "") for entry in _keys(config, *own_keys)]
    elif kind == "tokens":
        found = [(_principal(each), each.hash) for each in _principals(config)]
    elif kind == RETENTION and config.retention:
        found = [({"keep_s": round(config.retention.keep_s), "wait_for": config.retention.consumers}, "")]
    return {sha256(to_json([entry, secret]).encode()).hexdigest(): entry for entry, secret in found}


def _nodes(config: Config) -> Iterator[dict[str, Any]]:
    for node in config.nodes:
        mutual = {"mutual_address": node.mutual_address} if node.mutual_address else {}
        yield {"name": node.name, "address": node.address, **mutual, "voter": node.voter, "priority": node.priority}


def _keys(config: Config, signer: Signer, identity: Identity | None) -> Iterator[dict[str, Any]]:
    for node in config.nodes:
        yield {"public_key": node.public_key}
        yield from ({"former_key": key.public_key, "until": key.until} for key in node.former_keys)
    for left in config.former_nodes:
        yield from ({"former_key": key.public_key, "until": key.until} for key in left.keys)
    if config.id_key_fingerprint:
        yield {"id_key": config.id_key_fingerprint}
    yield {"signs_with": signer.verifier.line}
    if identity is not None:
        yield {"certificate": parse_certificates(identity.certificate_pem)[0].fingerprint(SHA256()).hex()}
        yield from ({"ca": ca.fingerprint(SHA256()).hex()} for ca in identity.cas)


def _principals(config: Config) -> Iterator[Principal]:
    if config.auth_token:
        yield Principal(SHARED_NAME, ALL_ROLES, hash=hash_of(config.auth_token))
    elif not config.tokens_file and config.tls is None:
        yield ANONYMOUS
    yield from config.principals


def _principal(principal: Principal) -> dict[str, Any]:
    optional = {
        "certificate": principal.certificate,
        "expires": principal.expires_at and time_text(principal.expires_at),
        "rate": principal.rate,
        "rate_bytes": principal.rate_bytes,
    }
    given = {key: value for key, value in optional.items() if value}
    return {"name": principal.name, "roles": sorted(role.value for role in principal.roles), **given}
