"""Test stream isolation by comparing the responses of two nearly identical clusters.

The two logs differ only in data that a stream-limited token must not see, so any difference in the responses is a leak.

The first log stores a scene's records unchanged. In the second, other tenants' records have the same offsets but are
*disguised*: the letters in their IDs, authors, headers and payloads are substituted, and the payloads are padded. Other
tenants' consumers are disguised too. Requests use the original words, so a node that examines a hidden record finds a
match only in the first log.

The clusters are reused across scenes because starting new ones takes seconds. As a result, Hypothesis cannot shrink a
failing example.
"""

from __future__ import annotations

import difflib
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Executor
from itertools import groupby
from string import ascii_letters, ascii_lowercase, ascii_uppercase, digits
from typing import NamedTuple, TypeVar

from replicad.ingest import SOURCES
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from tests.integration.streams.isolation import cases
from tests.integration.streams.isolation.cases import LAST_WORD, OTHER_CONSUMERS, OWN_CONSUMERS, Posted, Stage
from tests.integration.streams.isolation.masks import masked
from tests.integration.streams.isolation.scenes import OWN_STREAMS, Run, Scene
from tests.integration.streams.isolation.world import (
    AUTHOR_TOKENS,
    LIMITED_TOKENS,
    MASTER,
    ROLES,
    SIGNED,
    WORKER,
    Answer,
    Call,
    Request,
    World,
)
from tests.support.nodes import TOKEN
from tests.support.waiting import PATIENCE_S, POLL_INTERVAL_S

T = TypeVar("T")

_ROTATED = [part[len(part) // 2 :] + part[: len(part) // 2] for part in (ascii_lowercase, ascii_uppercase, digits)]
_DISGUISE = str.maketrans(ascii_letters + digits, "".join(_ROTATED))
#: Padding sizes that disguised payloads cycle through. The large ones shift block boundaries in the index and store.
_PADDING_BYTES = (*range(45), 17_000, 66_000)
#: These routes also report slow disks and late responses. A mismatch is retried, because such differences are transient
#: whereas a leak persists.
_HEALTH = (rpcs.STATUS.path, rpcs.FULL_STATUS.path, "/v1/status", "/readyz", "/syncz", "/services/collector/health")


class Leak(AssertionError):
    """The two clusters responded differently to a stream-limited token."""


class Question(NamedTuple):
    route: str  # HTTP route or gRPC method path
    asked: Call | Request
    changes_log: bool
    is_allowed: bool
    is_first: bool  # whether this is the first request of its case


def disguised(text: str) -> str:
    """Substitute the letters and digits in ``text``, preserving its length and structure."""
    return text.translate(_DISGUISE)


def questions(stage: Stage, roles: str) -> Iterator[Question]:
    """Yield every test request for both nodes, the gateway and the metrics ports."""
    for rpc, requests in cases.rpc_cases(stage).items():
        is_allowed = rpc.needs_no_token or (rpc in rpcs.FOR_LIMITED and not ROLES[roles].isdisjoint(rpc.roles))
        changes_log = rpc.is_post or rpc is rpcs.COMMIT_CONSUMER
        is_allowed = is_allowed and not ((changes_log or rpc is rpcs.FIND_OWN) and roles == SIGNED)
        for node in (WORKER, MASTER):
            is_served = node == MASTER or rpc is not rpcs.POST_FRAMES
            for index, request in enumerate(requests):
                yield Question(rpc.path, Call(rpc, request, node), changes_log, is_allowed, is_served and index == 0)
    for table in (cases.gateway_cases(stage), cases.metrics_port_cases(MASTER), cases.metrics_port_cases(WORKER)):
        for route, case in table.items():
            for index, request in enumerate(case.requests):
                changes_log = request.method == "POST"
                is_allowed = bool(case.roles & ROLES[roles]) and not (changes_log and roles == SIGNED)
                must_succeed = index == 0 and not (roles == SIGNED and route == "/v1/consumers/")  # it owns none
                yield Question(route, request, changes_log, is_allowed, must_succeed)


class Twins:
    """The pair of clusters whose responses are compared."""

    def __init__(self, first: World, second: World, threads: Executor) -> None:
        self.first = first
        self.second = second
        self._threads = threads
        _add_consumers(first, str)
        _add_consumers(second, disguised)

    def in_both(self, work: Callable[[World], T]) -> list[T]:
        return list(self._threads.map(work, (self.first, self.second)))

    def stage(self, scene: Scene) -> Stage:
        """Add the records of a scene to both logs."""
        self.in_both(World.settle)
        start = self.first.size
        assert self.second.size == start, "an earlier failure has changed only one log"
        last_runs = [Run("hr:", "secret", {}), *(Run(f"{stream}:", LAST_WORD, {}) for stream in OWN_STREAMS)]
        runs = dict(enumerate((run for run in [*scene.runs, *last_runs] for _ in range(run.records)), start))
        self.in_both(lambda world: self._post(world, runs, is_blank=scene.is_blank))
        self.in_both(World.settle)
        assert self.first.size == self.second.size == start + len(runs)

        last = {run.prefix: Posted(offset, _message(run, offset)) for offset, run in runs.items()}
        others = [posted for posted in last.values() if not runs[posted.offset].is_own]
        [listed] = self.first.ask(Call(rpcs.LIST_CONSUMERS, pb.ListConsumersRequest()), TOKEN).parts
        versions = {consumer["name"]: consumer["version"] for consumer in listed["consumers"]}
        return Stage(scene, start, last[f"{scene.scope.stream}:"], others, versions)

    def _post(self, world: World, runs: dict[int, Run], *, is_blank: bool) -> None:
        """Post a record for each offset, using the same batch boundaries in both logs."""
        for (author, is_own), group in groupby(runs, lambda offset: (runs[offset].author, runs[offset].is_own)):
            offsets = list(group)
            messages = [_message(runs[offset], offset) for offset in offsets]
            token = AUTHOR_TOKENS[author]
            if world is self.second and not is_own:
                messages = [_disguised_message(message, is_blank=is_blank) for message in messages]
                for offset, message in zip(offsets, messages, strict=True):
                    message.payload += b" " * _PADDING_BYTES[offset % len(_PADDING_BYTES)]
                token = AUTHOR_TOKENS[disguised(author)]
            response = world.call(rpcs.POST_STREAM, token=token, messages=messages)
            assert not response.HasField("error"), response

    def compare(self, stage: Stage, roles: str, *routes: str) -> None:
        """Compare the clusters' responses to a stream-limited token on ``routes`` (default: all). Raises Leak."""
        token = LIMITED_TOKENS[roles, stage.scene.scope]
        # Send writes last, because the worker and the index apply them asynchronously.
        for question in sorted(questions(stage, roles), key=lambda question: question.changes_log):
            if routes and question.route not in routes:
                continue
            answer = self._same_answer(question, token)
            if not question.is_allowed:
                # Source routes respond with 503 so that the shipper keeps its events.
                assert answer.code == (503 if question.route in SOURCES else 403), f"{question.asked}: {answer}"
            elif question.is_first:
                assert answer.code in (200, 201), f"{question.asked}: {answer}"

    def _same_answer(self, question: Question, token: str) -> Answer:
        def ask() -> list[Answer]:
            answers = self.in_both(lambda world: world.ask(question.asked, token))
            return [Answer(answer.code, masked(answer.parts)) for answer in answers]

        if not question.changes_log:
            # Use anna's unrestricted token first, so that any cache keyed by name holds data from all streams.
            self.in_both(lambda world: world.warm_up(question.asked, AUTHOR_TOKENS["anna"]))
        first, second = ask()
        deadline = time.monotonic() + PATIENCE_S
        while first != second and question.route in _HEALTH and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
            first, second = ask()
        if first != second:
            lines = [json.dumps(answer, indent=1, sort_keys=True).splitlines() for answer in (first, second)]
            raise Leak("\n".join([str(question.asked), *difflib.unified_diff(lines[0], lines[1], lineterm="")]))
        return first


def _message(run: Run, offset: int) -> pb.Message:
    return pb.Message(id=run.id_at(offset), payload=run.payload.encode(), headers=run.headers)


def _disguised_message(message: pb.Message, *, is_blank: bool) -> pb.Message:
    headers = {disguised(key): disguised(value) for key, value in message.headers.items()}
    if is_blank:
        return pb.Message(
            id=disguised(message.id).replace(":", "/"), payload=bytes(len(message.payload)), headers=headers
        )
    return pb.Message(id=disguised(message.id), payload=disguised(message.payload.decode()).encode(), headers=headers)


def _add_consumers(world: World, spelled: Callable[[str], str]) -> None:
    """Add anna's consumers, plus hidden ones that cause status warnings by lagging and reporting an archive fault."""
    start = pb.Place(start=True)
    for name in map(spelled, OTHER_CONSUMERS):
        added = world.call(rpcs.ADD_CONSUMER, name=name, place=start, owner=spelled("boss"), warn_after_ms=1)
        report = pb.ArchiveReport(fault=spelled("a file is missing"))
        world.call(
            rpcs.COMMIT_CONSUMER, name=name, version=added.consumer.version, note=spelled("secret"), archive=report
        )
    for name in OWN_CONSUMERS:
        world.call(rpcs.ADD_CONSUMER, name=name, place=start, owner="anna")
