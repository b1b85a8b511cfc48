"""Workload W9: bulk posts of realistic audit events."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from time import perf_counter, time

from grpc import aio

from benchmarks.workloads import CONCERN, PER_FRAME_S, WARM_UP_PART, Measured
from replicad.client import AsyncClient, NewMessage, Posted
from replicad.errors import OperatorError
from replicad.v1.log_pb2 import Message, PostStreamRequest, PostStreamResponse

EVENT_BYTES = 300  # approximate
BATCH_EVENTS = 1000  # events per request, or per transaction in other systems
CONNECTIONS = 4  # concurrent connections to the gateway

_BATCH = "/v1/batch?id=/id&header=verb:/verb&header=user:/user"
_VERBS = ("get", "list", "create", "update", "delete")


def new_events(count: int) -> list[NewMessage]:
    """Generate events with random UUIDs and ``verb`` and ``user`` headers. A few users account for most events."""
    return [_new_event() for _ in range(count)]


def _new_event() -> NewMessage:
    """Build an event without the json and uuid modules, because steady-load runs share CPUs with the nodes."""
    digits = random.randbytes(15).hex()
    variant = "89ab"[_below(4)]
    event_id = f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-{variant}{digits[15:18]}-{digits[18:]}"
    verb = _VERBS[_below(len(_VERBS))]
    user = f"user-{int(random.paretovariate(1)) % 5000}"
    status = random.choice((403, 404)) if random.random() < 1 / 16 else 200
    payload = (
        f'{{"id": "{event_id}", "time": {time()}, "verb": "{verb}", "user": "{user}", "stage": "complete", '
        f'"uri": "/api/v1/namespaces/team-{_below(40)}/orders/{_below(10**6)}", "agent": "shopctl/1.34 (linux/amd64)", '
        f'"ip": "10.1.{_below(8)}.{_below(250)}", "status": {status}, "decision": "allow"}}'
    )
    return NewMessage(payload.encode(), event_id, {"verb": verb, "user": user})


def _below(limit: int) -> int:
    """A faster equivalent of ``random.randrange``."""
    return int(random.random() * limit)


def in_batches(events: Sequence[NewMessage]) -> list[Sequence[NewMessage]]:
    return [events[at : at + BATCH_EVENTS] for at in range(0, len(events), BATCH_EVENTS)]


def payload_of(event: NewMessage) -> bytes:
    assert isinstance(event.payload, bytes)
    return event.payload


async def through_the_library(client: AsyncClient, count: int, *, warm_up: bool = True) -> Measured:
    """Post new events with ``post_many``."""
    if warm_up:
        await through_the_library(client, count // WARM_UP_PART, warm_up=False)
    events, posted, started_at = new_events(count), 0, perf_counter()
    async for results in client.post_many(events, write_concern=CONCERN, timeout_s=PER_FRAME_S):
        posted += sum(isinstance(each, Posted) for each in results)
    return Measured(posted, perf_counter() - started_at)


async def through_post_stream(channel: aio.Channel, token: str, count: int, *, warm_up: bool = True) -> Measured:
    """Post new events like a stock gRPC client, with one replicad.v1.Log/PostStream RPC."""
    if warm_up:
        await through_post_stream(channel, token, count // WARM_UP_PART, warm_up=False)
    batches = in_batches(new_events(count))

    def requests() -> Iterator[PostStreamRequest]:
        for sequence, batch in enumerate(batches):
            messages = [Message(id=str(event.id), payload=payload_of(event), headers=event.headers) for event in batch]
            yield PostStreamRequest(sequence=sequence, messages=messages, write_concern=CONCERN)

    path = "/replicad.v1.Log/PostStream"
    method = channel.stream_stream(path, PostStreamRequest.SerializeToString, PostStreamResponse.FromString)
    metadata = (("authorization", f"Bearer {token}"),) if token else ()
    posted = 0
    started_at = perf_counter()
    async for response in method(requests(), metadata=metadata):
        posted += sum(result.HasField("posted") for result in response.results)
    return Measured(posted, perf_counter() - started_at)


def through_the_gateway(address: str, token: str, count: int, *, warm_up: bool = True) -> Measured:
    """Post new events as JSON lines. Raises OperatorError if a request fails."""

    def post(body: bytes) -> int:
        connection = HTTPConnection(address, timeout=PER_FRAME_S)
        connection.request("POST", _BATCH, body, {"Authorization": f"Bearer {token}"})
        response = json.load(connection.getresponse())
        connection.close()
        if "records" not in response:
            raise OperatorError(f"the gateway rejected a batch: {response['detail']}")
        return int(response["records"] - response["duplicates"])

    if warm_up:
        through_the_gateway(address, token, count // WARM_UP_PART, warm_up=False)
    bodies = [b"\n".join(map(payload_of, batch)) for batch in in_batches(new_events(count))]
    started_at = perf_counter()
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        return Measured(sum(threads.map(post, bodies)), perf_counter() - started_at)
