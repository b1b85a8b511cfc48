"""Extract terms in a pool of stateless *term processes*, ahead of the single process that writes the index.

The pool only speeds indexing up. If it fails for any reason, it stops for the rest of the batch, and the writer
extracts the terms itself. Corrupt, expired and crashing records are therefore handled in one place, by the builder.
"""

from __future__ import annotations

import gc
import math
import os
import pickle
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import cache, partial
from typing import NamedTuple

from replicad.errors import ReplicadError
from replicad.log.block import EncodedBlock
from replicad.search.index.documents import TermExtractor
from replicad.search.process.pool import ProcessFailed, ProcessPool

MAX_PROCESSES = 8  # the writer cannot keep up with more
#: A process needs about 60 MiB, but most of the node's memory belongs to the ID filters, the writer and queries.
MEMORY_PER_PROCESS = 400 << 20
#: Terms wait in the node's memory. A step normally yields 2 MiB of them, but crafted records can yield far more.
MAX_TERMS_BYTES = 16 << 20
NICENESS = 5  # posts come first, but other programs on the host must not starve the pool
_GC_OBJECTS = 20_000  # more than a step allocates, because its objects are freed without a collection


def process_count(*, cpus: float, memory_bytes: int) -> int:
    """Return the number of term processes for these resources, or 0 if the writer can use them up by itself."""
    count = min(math.floor(cpus), memory_bytes // MEMORY_PER_PROCESS, MAX_PROCESSES)
    return count if count > 1 else 0


class ExtractedStep(NamedTuple):
    end: int  # the offset after its last record
    terms: bytes  # pickled, so that the node passes them on without holding the GIL to decode them


def _extract(extractor: TermExtractor, blocks: Sequence[EncodedBlock]) -> ExtractedStep | None:
    """The task of a term process."""
    _prepare_process()
    terms = pickle.dumps(extractor.extract(blocks), pickle.HIGHEST_PROTOCOL)
    return ExtractedStep(blocks[-1].end, terms) if len(terms) <= MAX_TERMS_BYTES else None


@cache
def _prepare_process() -> None:
    gc.set_threshold(_GC_OBJECTS)
    # Freeing a large buffer raises glibc's dynamic mmap threshold (see mallopt(3)). Otherwise, it would return each
    # step's memory to the kernel and fault it in again.
    bytes(MAX_TERMS_BYTES)
    with suppress(OSError):  # a sandbox may forbid it
        os.nice(NICENESS)


class ReadAhead:
    """Extracts the upcoming steps of one batch in parallel, and returns them in order."""

    def __init__(
        self, pool: ProcessPool, extractor: TermExtractor, read: Callable[[range], list[EncodedBlock]]
    ) -> None:
        """``read`` returns the blocks of the first step in a range of offsets."""
        self._pool = pool
        self._extractor = extractor
        self._read = read
        self._threads: ThreadPoolExecutor | None = None  # each one waits for a process
        self._pending = deque[Future[ExtractedStep | None]]()
        self._read_to = 0
        self._is_closed = False

    def fill(self, remaining: range, *, processes: int) -> None:
        """Start on the batch's remaining offsets, with up to two steps per process so that none of them runs dry."""
        if self._is_closed or not processes:
            return
        self._threads = self._threads or ThreadPoolExecutor(processes, "replicad-terms")
        self._read_to = max(self._read_to, remaining.start)
        try:
            while len(self._pending) < 2 * processes and self._read_to < remaining.stop:
                blocks = self._read(range(self._read_to, remaining.stop))
                self._pending.append(self._threads.submit(self._pool.run, partial(_extract, self._extractor, blocks)))
                self._read_to = blocks[-1].end
        except (ReplicadError, OSError, RuntimeError):  # the latter means that the system's thread limit was reached
            self.close()

    def take(self) -> ExtractedStep | None:
        """Wait for the next step, or return None if the writer has to extract it."""
        if not self._pending:
            return None
        with suppress(ProcessFailed, ReplicadError, OSError):
            if step := self._pending.popleft().result():
                return step
        self.close()
        return None

    def close(self) -> None:
        """Discard the pending steps."""
        self._is_closed = True
        self._pending.clear()
        if self._threads:
            self._threads.shutdown(wait=False, cancel_futures=True)
