"""Parse the requests about alerts, and encode the responses."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from aiohttp import web

from replicad.client.alert_log import search_of
from replicad.client.alerts import Alert, alert_json
from replicad.errors import BadRequest
from replicad.gateway.body import Body
from replicad.text.json_text import to_json

MAX_BODY_BYTES = 64 << 10

_EXPECTED = 'send Content-Type: application/json and a body such as {"alerts": [4711], "note": "key rotated"}'


def alerts_document(alerts: Sequence[Alert], *, limit: int) -> str:
    """Encode the last ``limit`` alerts, newest first."""
    listed = [{**alert_json(alert), "search": search_of(alert)} for alert in alerts[::-1][:limit]]
    return to_json({"alerts": listed, "has_more": len(alerts) > limit})


def rules_document(rules: Mapping[str, Mapping[str, Any]]) -> str:
    return to_json({"rules": [{"name": name, **definition} for name, definition in rules.items()]})


async def acknowledgment_in(request: web.BaseRequest, *, timeout_s: float) -> tuple[list[int], str]:
    """Return the alerts and the note, which the alert log checks further. Raises ServiceError."""
    # Another site cannot make a browser send this type, so it cannot use a token that a proxy adds.
    if request.content_type != "application/json":
        raise BadRequest(f"the body is not JSON; {_EXPECTED}")
    content = await Body(request, max_bytes=MAX_BODY_BYTES, remedy="send fewer alerts").read_all(timeout_s=timeout_s)
    try:
        body = json.loads(content)
    except (ValueError, RecursionError) as exc:
        raise BadRequest(f"the body is not valid JSON; {_EXPECTED}") from exc
    if not (isinstance(body, dict) and body.keys() == {"alerts", "note"} and isinstance(body["alerts"], list)):
        raise BadRequest(f"the body has other members than expected; {_EXPECTED}")
    return body["alerts"], body["note"]
