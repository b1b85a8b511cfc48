"""Generate load during cluster maintenance, then check that every node has all acknowledged posts.

    python -m tests.packaging.loader post --addresses A,B,C --ca FILE --token-file FILE --directory DIRECTORY
    python -m tests.packaging.loader check --addresses A,B,C --ca FILE --token-file FILE --directory DIRECTORY

``post`` runs until DIRECTORY/enough is created, DIRECTORY is removed, or SECONDS have elapsed. It fails if any post
fails despite the client library's retries. Each post's ID, offset and time in seconds are appended as a line to
DIRECTORY/acknowledged. Requires replicad's Python environment.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from replicad.client import AsyncClient

LANES = 4  # number of concurrent posts
PAUSE_S = 0.5  # delay between a lane's posts, because the hosts of several scenarios share two CPUs
SECONDS = 3600.0  # safety limit; even on a busy machine, the controlling test has finished by then
PATIENCE_S = 180.0  # post timeout including retries; long enough for a host to reboot and become master


@dataclass(frozen=True, slots=True)
class Acknowledged:
    """An acknowledged post."""

    id: str
    offset: int
    at_s: float


@dataclass(frozen=True, slots=True)
class Fleet:
    """The cluster's addresses and credentials."""

    addresses: tuple[str, ...]
    ca: str
    token: str

    def client(self, *addresses: str) -> AsyncClient:
        return AsyncClient(addresses or self.addresses, ca=self.ca, token=self.token, timeout_s=PATIENCE_S)


class Failed(Exception):
    """The logs do not match the acknowledged posts."""


def is_enough(directory: Path) -> bool:
    """Return whether the client must stop."""
    return not directory.exists() or (directory / "enough").exists()


async def post(fleet: Fleet, directory: Path, *, run: str, write_concern: str, seconds: float) -> int:
    """Post until told to stop, and return the number of acknowledged posts. Client errors propagate."""
    deadline = time.monotonic() + seconds
    count = 0

    async def lane(client: AsyncClient, number: int) -> None:
        nonlocal count
        turn = 0
        while not is_enough(directory) and time.monotonic() < deadline:
            id = f"{run}-{number}-{turn}"
            posted = await client.post(f"message {id}", id=id, write_concern=write_concern)
            answers.write(f"{id} {posted.offset} {time.time():.3f}\n")
            count, turn = count + 1, turn + 1
            await asyncio.sleep(PAUSE_S)

    with (directory / "acknowledged").open("a", buffering=1) as answers:
        async with fleet.client() as client, asyncio.TaskGroup() as lanes:
            for number in range(LANES):
                lanes.create_task(lane(client, number))
    return count


def acknowledged(directory: Path) -> list[Acknowledged]:
    """Return the acknowledged posts, sorted by offset."""
    lines = (line.split() for line in (directory / "acknowledged").read_text().splitlines())
    return sorted((Acknowledged(id, int(at), float(s)) for id, at, s in lines), key=lambda each: each.offset)


def faults(answers: list[Acknowledged], log: dict[int, str]) -> Iterator[str]:
    """Yield a message for each acknowledged post that is missing, misplaced or duplicated in ``log``."""
    places: dict[str, list[int]] = {}
    for offset, id in log.items():
        places.setdefault(id, []).append(offset)
    for answer in answers:
        if places.get(answer.id) != [answer.offset]:
            yield f"{answer.id}, acknowledged at {answer.offset}, stands at {places.get(answer.id, 'no offset')}"


def longest_pause_s(answers: list[Acknowledged]) -> float:
    """Return the longest interval between acknowledgments."""
    times = sorted(answer.at_s for answer in answers)
    return max((later - earlier for earlier, later in pairwise(times)), default=0.0)


async def check(fleet: Fleet, directory: Path) -> str:
    """Check every node's log against the acknowledged posts, and return a summary. Raises Failed."""
    answers = acknowledged(directory)
    if not answers:
        raise Failed("nothing was acknowledged")
    logs: dict[str, dict[int, str]] = {}
    for address in fleet.addresses:
        async with fleet.client(address) as client:
            logs[address] = {
                each.offset: each.id async for each in client.list(min_offset=answers[-1].offset, include_system=True)
            }
    for address, log in logs.items():
        if found := list(faults(answers, log)):
            raise Failed(f"{address}: {len(found)} faults, the first: {found[0]}")
        shared = range(answers[-1].offset + 1)
        if any(log.get(offset) != logs[fleet.addresses[0]].get(offset) for offset in shared):
            raise Failed(f"{address} has not the records of {fleet.addresses[0]}")
    return (
        f"{len(answers)} acknowledged messages are in the logs of {len(logs)} nodes, each once; "
        f"longest pause {longest_pause_s(answers):.1f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="loader", description="Post messages, or check that none were lost.")
    parser.add_argument("command", choices=("post", "check"))
    parser.add_argument("--addresses", required=True, type=lambda text: tuple(text.split(",")), help="HOST:PORT,...")
    parser.add_argument("--ca", required=True)
    parser.add_argument("--token-file", required=True, type=Path)
    parser.add_argument("--directory", required=True, type=Path, help="directory in which acknowledgments are recorded")
    parser.add_argument("--write-concern", default="majority")
    parser.add_argument("--seconds", type=float, default=SECONDS)
    given = parser.parse_args()
    fleet = Fleet(given.addresses, given.ca, given.token_file.read_text().strip())
    given.directory.mkdir(parents=True, exist_ok=True)
    if given.command == "check":
        try:
            print(asyncio.run(check(fleet, given.directory)))
        except Failed as exc:
            raise SystemExit(str(exc)) from exc
    else:
        run = f"load-{time.time_ns()}"
        count = asyncio.run(
            post(fleet, given.directory, run=run, write_concern=given.write_concern, seconds=given.seconds)
        )
        print(f"{count} acknowledged")


if __name__ == "__main__":
    main()
