"""Send alerts through Apprise (https://github.com/caronc/apprise), at least once.

Each destination receives its alerts in order, so a delivery record only has to name the last one.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from itertools import groupby
from typing import Any
from urllib.parse import quote, urlencode

from replicad.client.alert_log import AlertLog, Type, one_of, search_of
from replicad.client.alerts import SEVERITIES, Alert, sentence_of
from replicad.errors import ServiceError
from replicad.log.limits import MAX_INT64
from replicad.process.libraries import install_remedy, missing_text

GATEWAY_VARIABLE = "REPLICAD_HTTP"
MAX_PENDING = 5000  # per destination and pass
MAX_MESSAGES = 20  # likewise; after an outage, one digest replaces more than these
MAX_LINES = 11  # in a message
TIMEOUT_S = 20

_TYPES = {"critical": "failure", "warning": "warning", "info": "info"}
_UNSAFE = re.compile(r"""[^\w .,:;/=+()'"$%!?@-]""")
_LINK = re.compile(r"\.(?=[^\W\d])|:(?=//)")


def inert(text: str) -> str:
    """Rewrite text so that no service turns it into a mention, a link, markup or another line."""
    text = _UNSAFE.sub(lambda match: quote(match[0], safe="", errors="replace").replace("~", "%7E"), text)
    return _LINK.sub(r"(\g<0>)", text).replace("@", "(at)")


def fault_of(variable: str, environment: Mapping[str, str], *, checks_url: bool) -> str:
    """Return why nothing can be sent to a destination, or "". Checking the URL takes about a second."""
    if not environment.get(variable, "").strip():
        return "the environment variable is not set; set it to an Apprise URL"
    if find_spec("apprise") is None:
        return f"{missing_text(['apprise'], 'rules')}; run {install_remedy('rules')}"
    if checks_url and _service(environment[variable]) is None:
        return "Apprise does not accept the URL; see https://github.com/caronc/apprise for the syntax"
    return ""


def _service(url: str) -> Any:
    import apprise  # noqa: PLC0415 - slow to import, and most passes send nothing

    service = apprise.Apprise()
    return service if service.add(url.strip()) else None


def _send(url: str, *, title: str, body: str, severity: str) -> str:
    """Return why a message was not accepted, or "" if it was."""
    service = _service(url)
    result = service.notify(body, title, notify_type=_TYPES[severity], body_format="text", timeout=TIMEOUT_S)
    if result:
        return ""
    return next((" ".join(entry.message.split()) for entry in result.logs()), "the service has not accepted it")


async def deliver(
    log: AlertLog, destinations: Sequence[str], environment: Mapping[str, str], *, new_from: int
) -> dict[str, str]:
    """Send the pending alerts, and return the reason for each destination that has failed.

    An earlier pass has recorded the alerts below the offset ``new_from``.
    """

    async def attempt(variable: str) -> str:
        try:
            return await _deliver_to(variable, log, environment, new_from)
        except ServiceError as exc:
            return exc.message

    reasons = await asyncio.gather(*map(attempt, destinations))
    return {variable: reason for variable, reason in zip(destinations, reasons, strict=True) if reason}


async def pending_for(variable: str, log: AlertLog) -> list[Alert]:
    """Return the oldest alerts that a destination has not received. Raises ReplicadError."""
    last = await log.newest(Type.DELIVERY, one_of("to", [variable]))
    # A delivery that was resubmitted after a restore names an offset of the earlier log.
    offsets = range(min(last.body["through"], last.offset) + 1 if last else 0, MAX_INT64)
    entries = log.entries(Type.ALERT, one_of("notify", [variable]), offsets=offsets, limit=MAX_PENDING)
    return [entry.alert async for entry in entries]


async def _deliver_to(variable: str, log: AlertLog, environment: Mapping[str, str], new_from: int) -> str:
    pending = await pending_for(variable, log)
    if fault := await asyncio.to_thread(fault_of, variable, environment, checks_url=bool(pending)):
        return fault
    messages = [list(run) for _, run in groupby(pending, lambda alert: alert.rule)]
    for alerts in messages if len(messages) <= MAX_MESSAGES else [pending]:
        message = await _message(alerts, log, gateway=environment.get(GATEWAY_VARIABLE, ""))
        reason = await asyncio.to_thread(_send, environment[variable], **message)
        if reason and alerts[0].offset < new_from:
            # It has failed before, perhaps because of a value, which must not block the later alerts.
            message["body"] = f"The details of alert {alerts[0].offset} were not accepted. Run: replicad-cli alerts"
            reason = await asyncio.to_thread(_send, environment[variable], **message) and reason
        if reason:
            return reason
        through = alerts[-1].offset
        await log.put(Type.DELIVERY, f"{variable}/{through}", {"to": variable, "through": through})
    return ""


async def _message(alerts: Sequence[Alert], log: AlertLog, *, gateway: str) -> dict[str, str]:
    ranked = sorted(alerts, key=lambda alert: SEVERITIES.index(alert.severity))
    first = ranked[0]
    rules = Counter(alert.rule for alert in ranked)
    title = f"replicad {first.severity}: {first.rule}"
    lines = [first.description] if first.description and len(rules) == 1 else []
    if len(rules) > 1:
        title += " and other rules"
        lines.append(", ".join(f"{rule} ({count:,})" for rule, count in rules.items()))
    for alert in ranked[:MAX_LINES]:
        shown = await log.with_values(alert)
        lines.append(f"Alert {alert.offset}, {alert.rule}: {sentence_of(shown, inert)}")
        if gateway and (search := search_of(shown)):
            lines.append(f"{gateway.rstrip('/')}/#{urlencode(search)}")
    if len(ranked) > MAX_LINES:
        lines.append(f"For the other {len(ranked) - MAX_LINES:,}, run: replicad-cli alerts")
    return {"title": title, "body": "\n".join(lines), "severity": first.severity}
