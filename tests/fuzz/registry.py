"""Fuzz targets and their failure criteria.

A parser may raise only its documented exceptions. Any other exception is a finding, as is a warning or excessive time
or memory use.
"""

from __future__ import annotations

import resource
import time
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

SECONDS = 1.0  # time limit per input of a few KiB; a slower parser would let an attacker stall a node
GROWTH_KIB = 128 << 10  # maximum increase in peak memory usage per input

CORPUS = Path(__file__).parent / "corpus"


class FindingError(AssertionError):
    """An input caused an undocumented error or a warning, or took too much time or memory."""


@dataclass(frozen=True, slots=True)
class Target:
    """A parser under test.

    Attributes:
        function: Parses an input and, if it is accepted, asserts properties of the result.
        covers: The parsers that ``function`` calls, as ``module.name`` relative to the ``replicad`` package.
        seeds: Returns valid inputs, which must be the same in every run.
    """

    name: str
    function: Callable[[bytes], object]
    allowed: tuple[type[Exception], ...]
    covers: tuple[str, ...]
    seeds: Callable[[], Iterable[bytes]] = field(default=tuple)
    max_bytes: int = 4096

    def run(self, data: bytes) -> bool:
        """Run one input and return whether it was accepted.

        Raises FindingError on a finding. Warnings count as findings only inside :func:`strict`.
        """
        began, began_cpu, before_kib = (
            time.perf_counter(),
            time.process_time(),
            resource.getrusage(resource.RUSAGE_SELF).ru_maxrss,
        )
        accepted = True
        try:
            self.function(data)
        except self.allowed:
            accepted = False
        except Exception as exc:
            raise FindingError(f"{self.name}: {type(exc).__name__}: {exc}; input: {shown(data)}") from exc
        seconds = time.perf_counter() - began
        growth_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before_kib
        if seconds > SECONDS and time.process_time() - began_cpu > SECONDS:
            raise FindingError(f"{self.name}: took {seconds:.1f} s; input: {shown(data)}")
        if growth_kib > GROWTH_KIB:
            raise FindingError(f"{self.name}: took {growth_kib >> 10} MiB of memory; input: {shown(data)}")
        return accepted

    @property
    def corpus(self) -> Path:
        """The directory of saved inputs, each of which found a bug or adds coverage beyond the seeds."""
        return CORPUS / self.name

    def kept(self) -> list[Path]:
        return sorted(path for path in self.corpus.glob("*") if path.is_file())

    def inputs(self) -> list[bytes]:
        """Return the starting inputs: the seeds, then the corpus."""
        return [*self.seeds(), *(path.read_bytes() for path in self.kept())]


def shown(data: bytes) -> str:
    """Format an input for an error message. Small inputs are shown in full so that they can be replayed."""
    return f"bytes.fromhex({data[:2048].hex()!r})" + (f" and {len(data) - 2048} bytes more" if len(data) > 2048 else "")


@contextmanager
def strict() -> Iterator[None]:
    """Turn warnings into errors, because a parser that merely warns has accepted bad input."""
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        yield
