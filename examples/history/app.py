"""A shop that records refunds and shows customers their history.

With the environment of `replicad dev`, run `python app.py`. The Customer and Actor headers stand in for a real login.
"""

import re
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from decimal import Decimal
from html import escape
from uuid import UUID

from aiohttp import web

from replicad.client import AsyncClient, BadRequest, Erased, IdConflict, PayloadErased, Record

PAGE_SIZE = 20
LOG = web.AppKey("log", AsyncClient)
routes = web.RouteTableDef()


def customer_stream(request: web.Request) -> str:
    """Return the signed-in customer's stream. The name is validated because a read would accept the pattern ``*``."""
    customer = request.headers.get("Customer", "")
    actor = request.headers.get("Actor", "")
    if not (re.fullmatch("[a-z0-9]{1,32}", customer) and actor and actor.isprintable()):
        raise web.HTTPUnauthorized
    return f"customer.{customer}"


@routes.post(r"/refunds/{id}/{amount:[0-9]{1,9}\.[0-9]{2}}")
async def refund(request: web.Request) -> web.Response:
    """Record a refund. The caller chooses its UUID, so that retries are deduplicated."""
    log = request.app[LOG]
    stream = customer_stream(request)
    try:
        refund_id = UUID(request.match_info["id"])
    except ValueError:
        raise web.HTTPBadRequest(text="the refund ID must be a UUID") from None
    actor = request.headers["Actor"]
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
            level="linearizable",  # include a refund that was made just before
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


def create_app() -> web.Application:
    app = web.Application()
    app.cleanup_ctx.append(connect)
    app.add_routes(routes)
    return app


if __name__ == "__main__":
    web.run_app(create_app(), host="127.0.0.1")
