"""Reload the config on SIGHUP, applying reloadable settings and reporting changes that require a restart.

:mod:`replicad.config.diff` determines which settings are reloadable.

The node's signing key (``signer``) is also reloaded, because a key rotation replaces the key file. If only the key file
is rejected, the new config is still applied and the node keeps signing with its previous key. Likewise, a valid
tokens file is applied even if the config is rejected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple

from replicad.config.diff import ReloadPlan, plan
from replicad.config.file import load_config
from replicad.config.model import Config
from replicad.core.health import Problem, Reason, rejected_files
from replicad.errors import (
    ConfigError,
    KeyFileError,
)
from replicad.process.logger import Logger
from replicad.process.systemd import Supervision
from replicad.security import signing_key, tokens_file
from replicad.security.signing_key import Signer
from replicad.server.daemon.startup import require_authentication
from replicad.server.services.service import Service


class _Files(NamedTuple):
    """The config and signing key read during a reload."""

    plan: ReloadPlan
    signer: Signer  # the previous signer if the key file was rejected
    key_fault: KeyFileError | None  # why the key file was rejected


class Reloader(Service):
    """Reloads the config on request, keeping the current settings if the new config is invalid.

    Requests that arrive during a reload are coalesced into one further reload.
    """

    def __init__(
        self,
        path: str,
        config: Config,
        signer: Signer,
        *,
        requested: asyncio.Event,
        apply: Callable[[Config, Signer], Awaitable[None]],
        supervision: Supervision,
        log: Logger,
    ) -> None:
        """Set up the reloader. Whenever ``requested`` is set, it passes the new config and signing key to ``apply``."""
        self._path = path
        self._config = config
        self._signer = signer
        self._requested = requested
        self._apply = apply
        self._supervision = supervision
        self._log = log
        self._restart_keys: list[str] = []  # changed config keys that take effect only after a restart
        self._rejection: Problem | None = None  # cleared by the next successful reload

    async def run(self) -> None:
        """Handle reload requests until canceled."""
        while True:
            await self._requested.wait()
            self._requested.clear()
            self._supervision.reloading()
            try:
                files = await asyncio.to_thread(self._read)
                await self._use(files)
            except ConfigError as exc:
                self._reject(exc.faults, has_new_tokens=await self._reload_tokens())
            except KeyFileError as exc:
                fault = f"{exc}; the node would be left without a signing key"
                self._reject([fault], has_new_tokens=await self._reload_tokens())
            self._supervision.reloaded()

    def problems(self) -> Iterator[Problem]:
        if self._rejection is not None:
            yield self._rejection
        if self._restart_keys:
            keys = ", ".join(self._restart_keys)  # omit the values, which readers must not see
            remedy = f"restart {self._config.node}, or revert the change and reload"
            yield Problem(
                Reason.NEEDS_RESTART.value, f"reload: changing {keys} requires a restart", remedy
            ).with_values(keys=keys)

    def _read(self) -> _Files:
        """Read the config and the key file. Raises ConfigError and KeyFileError."""
        in_file = tokens_file.with_principals(load_config(self._path))
        changes = plan(self._config, in_file)
        config = changes.config
        require_authentication(config)
        signer, key_fault = signing_key.read_on_reload(self._signer, config.key_file, config.this_node.signing_keys)
        return _Files(changes, signer, key_fault)

    async def _use(self, files: _Files) -> None:
        """Apply the reloaded files and log which changes took effect."""
        plan = files.plan
        former_signer = self._signer
        await self._apply(plan.config, files.signer)
        self._config = plan.config
        self._signer = files.signer
        self._rejection = None
        taken = ", ".join(f"{change.key} {change.runs_with} -> {change.in_file}" for change in plan.taken)
        self._log.info("reloaded", taken or "no reloadable settings changed", taken=len(plan.taken))
        for change in plan.need_restart:
            text = f"{change.key} remains {change.runs_with} until a restart; the config specifies {change.in_file}"
            self._log.warning("needs_restart", text, key=change.key)
        self._restart_keys = [change.key for change in plan.need_restart]
        self._report_key(former_signer, files.signer, files.key_fault)

    async def _reload_tokens(self) -> bool:
        """Reload only the tokens file, so that another error cannot delay a revocation. Return whether it is valid."""
        if not self._config.tokens_file:
            return False
        try:
            config = await asyncio.to_thread(tokens_file.with_principals, self._config)
            if config.principals != self._config.principals:
                await self._apply(config, self._signer)
        except ConfigError:
            return False
        self._config = config
        return True

    def _report_key(self, before: Signer, signer: Signer, fault: KeyFileError | None) -> None:
        """Report a rejected key file or a key change."""
        if fault is not None:
            text = f"{fault}; the node keeps signing with key {signer.key_id}"
            self._log.error("key_refused", text, key_id=signer.key_id)
            errors = f"reload: key file rejected: {fault}"
            text = "the new key file was rejected, so the node is still signing with the previous key"
            self._rejection = rejected_files(Reason.KEY_REFUSED, text, node=self._config.node, errors=errors)
        elif signer.verifier != before.verifier:
            text = f"the node now signs with key {signer.key_id} instead of {before.key_id}"
            self._log.info("rekeyed", text, key_id=signer.key_id, former_key_id=before.key_id)

    def _reject(self, faults: list[str], *, has_new_tokens: bool) -> None:
        """Log the errors that caused a reload to be rejected, and report the rejection as a problem.

        The problem stays active until a reload succeeds. Otherwise the operator might wrongly assume that a change,
        such as a token revocation, had taken effect.
        """
        for fault in faults:
            self._log.error("reload_refused", fault)
        count = "1 error" if len(faults) == 1 else f"{len(faults)} errors"
        if has_new_tokens:
            outcome = "only the tokens file was applied"
            effect = "the previous settings still apply, but with the current tokens file"
        else:
            outcome = "nothing changed"
            effect = "the previous settings and tokens still apply, including revoked tokens"
        text = f"the last reload was rejected, so {effect}"
        errors = f"reload rejected, {outcome}: {count}, starting with: {faults[0]}"
        self._rejection = rejected_files(Reason.RELOAD_REFUSED, text, node=self._config.node, errors=errors)
