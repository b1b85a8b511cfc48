"""A shop that records refunds and shows customers their history, on its own page and in replicad's embedded web UI.

With replicad's gateway extra installed, run these commands in this directory:

    python issuer.py
    REPLICAD_GATEWAY_FRAME_ORIGIN=http://localhost:8000 replicad dev

Then, in a second terminal:

    . replicad-dev/env
    python app.py

Open http://localhost:8000/, sign in and record a refund. `python pull.py acme` fetches that customer's new records.

The Customer and Actor headers or cookies stand in for a real login.
"""

import os
import re
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from decimal import Decimal
from html import escape
from pathlib import Path
from uuid import UUID

import issuer
from aiohttp import web

from replicad.client import AsyncClient, BadRequest, Erased, IdConflict, PayloadErased, Record

PAGE_SIZE = 20
LOG = web.AppKey("log", AsyncClient)
KEY = web.AppKey("key", bytes)
GATEWAY = web.AppKey("gateway", str)
routes = web.RouteTableDef()


def signed_in(request: web.Request) -> tuple[str, str]:
    """Return the customer and the actor. The customer is validated because a read would accept the pattern ``*``."""
    login = request.headers if "Customer" in request.headers else request.cookies
    customer = login.get("Customer", "")
    actor = login.get("Actor", "")
    if not (re.fullmatch("[a-z0-9]{1,32}", customer) and actor and actor.isprintable()):
        raise web.HTTPUnauthorized
    return customer, actor


def customer_stream(request: web.Request) -> str:
    customer, _ = signed_in(request)
    return f"customer.{customer}"


@routes.get("/login")
async def login(request: web.Request) -> web.Response:
    response = web.Response(status=303, headers={"Location": "/"})
    for name in ("Customer", "Actor"):
        response.set_cookie(name, request.query.get(name.lower(), ""), httponly=True, samesite="Lax")
    return response


@routes.get("/")
async def audit_page(_: web.Request) -> web.FileResponse:
    """Serve the page that embeds the web UI."""
    return web.FileResponse(Path(__file__).with_name("audit.html"))


@routes.get("/token")
async def token(request: web.Request) -> web.Response:
    """Give the customer a short-lived token for reading its stream through the gateway."""
    customer, actor = signed_in(request)
    access = {"gateway": request.app[GATEWAY], "token": issuer.sign(request.app[KEY], customer=customer, actor=actor)}
    return web.json_response(access, headers={"Cache-Control": "no-store"})


@routes.post(r"/refunds/{id}/{amount:[0-9]{1,9}\.[0-9]{2}}")
async def refund(request: web.Request) -> web.Response:
    """Record a refund. The caller chooses its UUID, so that retries are deduplicated."""
    log = request.app[LOG]
    stream = customer_stream(request)
    try:
        refund_id = UUID(request.match_info["id"])
    except ValueError:
        raise web.HTTPBadRequest(text="the refund ID must be a UUID") from None
    _, actor = signed_in(request)
    amount = Decimal(request.match_info["amount"])
    event = {"time": datetime.now(UTC), "actor": actor, "refund": refund_id, "amount": amount}
    try:
        await log.post(event, id=str(refund_id), stream=stream)
    except Erased:
        raise web.HTTPGone(text="this refund has been erased") from None
    except IdConflict:
        # A retry differs only in its time. Posting it under a new ID would record the refund twice.
        stored = (await log.get(str(refund_id), stream=stream)).json()
        if (stored["actor"], Decimal(stored["amount"])) != (actor, amount):
            raise web.HTTPConflict(text="another refund has this ID") from None
    return web.Response(status=204)


@routes.get("/history")
async def history(request: web.Request) -> web.Response:
    """Show the customer's refunds, newest first. The parameters ``actor`` and ``cursor`` are untrusted."""
    actor = request.query.get("actor")
    try:
        page = await request.app[LOG].page(
            request.query.get("cursor"),
            stream=customer_stream(request),
            where={"actor": actor} if actor else None,
            newest_first=True,
            limit=PAGE_SIZE,
        )
    except BadRequest as error:
        raise web.HTTPBadRequest(text=error.message) from error
    items = "".join(f"<li>{escape(describe(record))}</li>" for record in page.records)
    html = f"<!doctype html><title>History</title><ul>{items}</ul>"
    if page.next_cursor:
        older = request.rel_url.update_query(cursor=page.next_cursor)
        html += f'<a href="{escape(str(older))}">Older</a>'
    return web.Response(text=html, content_type="text/html")


def describe(record: Record) -> str:
    try:
        event = record.json()
    except PayloadErased:
        return "(erased)"
    return f"{record.event_time():%Y-%m-%d %H:%M} UTC: {event['actor']} refunded {event['amount']}"


async def connect(app: web.Application) -> AsyncIterator[None]:
    async with AsyncClient() as app[LOG]:
        yield


def create_app(key: bytes, gateway_url: str) -> web.Application:
    app = web.Application()
    app[KEY] = key
    app[GATEWAY] = gateway_url
    app.cleanup_ctx.append(connect)
    app.add_routes(routes)
    return app


if __name__ == "__main__":
    shop = create_app(issuer.KEY_FILE.read_bytes(), os.environ["REPLICAD_HTTP"])
    web.run_app(shop, host="localhost", port=int(os.environ.get("SHOP_PORT", "8000")))
