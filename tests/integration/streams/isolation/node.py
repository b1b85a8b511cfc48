"""The patched daemon that twins.py runs, with deliberate leaks that tests can switch on.

It differs from a production node in three ways:

1. A search returns after a few blocks, and CPU time does not count toward its work limit, so even a small log produces
   many pages. Timing side channels are not tested.
2. The index uses small splits, so that even a small log has several.
3. The metrics port requires a token, as it would on a non-loopback address.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

from replicad.dev import DevNode
from replicad.errors import IdConflict
from replicad.log.streams import ALL_STREAMS, Streams
from replicad.search.engine.collectors import PageFiller, Tally
from replicad.search.engine.execution import SearchLimits
from replicad.search.index.catalog import SearchIndex
from replicad.server.daemon.metrics.port import MetricsPort
from replicad.server.services.post.unary import UnaryPosts
from replicad.server.services.proofs.service import ProofService
from replicad.server.services.search.recent_fields import RecentFields
from replicad.server.services.search.responder import SearchResponder
from replicad.server.services.search.runner import SearchRunner
from replicad.v1 import log_pb2 as pb
from replicad.wire import rpcs
from tests.support import tuned_node

PROGRAM = (sys.executable, "-m", "tests.integration.streams.isolation")

_NO_PAUSE = SearchLimits(pause_s=1e6, limited_s=1e6, second_work=0)
_SHORT_CALLS = replace(_NO_PAUSE, call_work=192 << 10, step_work=16 << 10, key_records=32, limited_offsets=200)
_streams_by_name: dict[str, Streams] = {}


async def _search_all_streams(kind: type, collect: Any, self: Any, collector: Any, *args: Any, **options: Any) -> Any:
    if isinstance(collector, kind):
        options["streams"] = ALL_STREAMS
    return await collect(self, collector, *args, **options)


class _LateStreamFilter(PageFiller):
    streams: Streams

    def add(self, event: Any) -> bool:
        return not self.streams.includes_id(event.record.id) or super().add(event)


async def _test_the_stream_last(collect: Any, self: Any, collector: Any, *args: Any, **options: Any) -> Any:
    """Filter by stream too late: the results are correct, but the work done depends on other streams."""
    if isinstance(collector, PageFiller):
        collector.__class__ = _LateStreamFilter
        vars(collector)["streams"] = options["streams"]
        options["streams"] = ALL_STREAMS
    return await collect(self, collector, *args, **options)


async def _remember_fields_by_name(unmet: Any, self: Any, needs: Any, streams: Streams, share: Any) -> Any:
    """Cache fields by principal name, which leaks if an unrestricted token with the same name queried first."""
    if not streams.is_limited:
        _streams_by_name[share.principal] = streams
    return await unmet(self, needs, _streams_by_name.get(share.principal, streams), share)


async def _prove_any_offset(respond: Any, self: Any, request: Any, call: Any, *args: Any) -> Any:
    unlimited = Mock(principal=replace(call.principal, streams=ALL_STREAMS))
    return await respond(self, request, unlimited, *args)


async def _look_up_the_id_first(result_of: Any, self: Any, call: Any) -> Any:
    record_id = pb.PostRequest.FromString(call.request).id
    if not call.principal.streams.includes_id(record_id) and self._node.runtime.store.find_ids([record_id]):
        raise IdConflict("the log has this id")
    return await result_of(self, call)


class PlantedLeak(NamedTuple):
    owner: type
    method: str
    wrapper: Callable[..., Any]  # called with the original method and its arguments
    routes: tuple[str, ...]  # the leak must be detected on each of these
    shown_by: str  # text expected in the diff


_LISTS = (rpcs.LIST.path, rpcs.TAIL.path, "/v1/records")
_COUNTS = (rpcs.COUNT.path, "/v1/count")
_RECEIPTS = (rpcs.RECEIPT.path, "/v1/receipts")
_POSTS = (rpcs.POST.path, "/v1/messages")
LEAKS = {
    "list": PlantedLeak(SearchRunner, "collect", partial(_search_all_streams, PageFiller), _LISTS, "hr:order"),
    "page-end": PlantedLeak(SearchRunner, "collect", _test_the_stream_last, _LISTS, "next_offset|Next-Offset"),
    "count": PlantedLeak(SearchRunner, "collect", partial(_search_all_streams, Tally), _COUNTS, "count"),
    "note": PlantedLeak(RecentFields, "unmet", _remember_fields_by_name, _COUNTS, "salary"),
    "receipt": PlantedLeak(ProofService, "_receipt_response", _prove_any_offset, _RECEIPTS, "extra hr:"),
    "id-conflict": PlantedLeak(UnaryPosts, "post", _look_up_the_id_first, _POSTS, "ID_CONFLICT"),
}


@contextmanager
def planted(name: str, nodes: Sequence[DevNode]) -> Iterator[None]:
    """Enable one of LEAKS on running nodes while the context is active."""
    switches = [_switch(node.config_file, name) for node in nodes]
    for switch in switches:
        switch.touch()
    try:
        yield
    finally:
        for switch in switches:
            switch.unlink()


def _switch(config_file: Path, name: str) -> Path:
    return config_file.with_name(f"leak-{name}")


def _wrap(owner: type, name: str, wrapper: Callable[..., Any], *, when: Callable[[], bool] = lambda: True) -> None:
    method = getattr(owner, name)

    def wrapped(*args: Any, **options: Any) -> Any:
        return wrapper(method, *args, **options) if when() else method(*args, **options)

    setattr(owner, name, wrapped)


def _with_short_calls(init: Any, self: SearchResponder, *args: Any, **options: Any) -> None:
    runtime, reader, index, pool, _ = args
    init(self, runtime, reader, index, pool, _SHORT_CALLS, **options)
    # Let field discovery finish in one call. Otherwise it would resume with each tail response, and the number of those
    # depends on timing.
    self._hints._recent_fields = RecentFields(
        runtime, SearchRunner(runtime, reader, index, pool, replace(_NO_PAUSE, call_work=1 << 60), **options)
    )


def _with_small_splits(init: Any, self: SearchIndex, directory: Path, store: Any, limits: Any, *args: Any) -> None:
    init(self, directory, store, replace(limits, split_records=256), *args)


def _with_token_check(init: Any, self: MetricsPort, *args: Any, **options: Any) -> None:
    init(self, *args, **options)
    self._is_local = False


def main() -> int:
    """Run the daemon."""
    _wrap(SearchResponder, "__init__", _with_short_calls)
    _wrap(SearchIndex, "__init__", _with_small_splits)
    _wrap(MetricsPort, "__init__", _with_token_check)
    for name, leak in LEAKS.items():
        _wrap(leak.owner, leak.method, leak.wrapper, when=_switch(Path(sys.argv[-1]), name).exists)
    return tuned_node.main()
