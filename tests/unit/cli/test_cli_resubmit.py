"""Tests for the CLI output when quarantined records are resubmitted."""

from contextlib import AbstractAsyncContextManager
from types import SimpleNamespace, TracebackType
from typing import cast

import click
import pytest

from replicad.cli import resubmit
from replicad.cli.errors import Failure
from replicad.cli.options import Session
from replicad.client import Posted, Principal, Record
from replicad.config.model import Config
from replicad.errors import Applied, ExitCode, IdConflict, Unauthorized

CONFIG = cast(Config, SimpleNamespace(cluster="test", erasure_keys=(), data_dir="/nonexistent"))


class Log(AbstractAsyncContextManager["Log"]):
    """A fake client whose log already has every id, with other content."""

    async def __aexit__(self, *_: type[BaseException] | BaseException | TracebackType | None) -> None:
        return None

    async def principal(self) -> Principal:
        return Principal("anna", ("reader", "writer"), streams=())

    async def repost(self, record: Record, *, write_concern: str) -> Posted:
        raise IdConflict("taken", offset=7)


@pytest.mark.parametrize(("count", "told"), [(1, "1 message not posted"), (2, "2 messages not posted")])
def test_the_conflict_message_matches_the_number_of_conflicts(
    count: int, told: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resubmit, "make_client", lambda *_, **__: Log())
    records = [Record(number, 1, 0, f"id-{number}", "a", {}, b"x", True) for number in range(count)]
    config = CONFIG  # unused: the command line sets everything
    with pytest.raises(Failure, match=told):
        resubmit.post_again(
            Session(addresses=["127.0.0.1:1"], ca="ca.crt"), config, records, write_concern="1", is_confirmed=True
        )


def test_an_unknown_outcome_is_reported_by_the_exit_code(monkeypatch: pytest.MonkeyPatch) -> None:
    error = Unauthorized("withdrawn, after an answer was lost")
    error.applied = Applied.UNKNOWN

    class Lost(Log):
        async def repost(self, record: Record, *, write_concern: str) -> Posted:
            raise error

    monkeypatch.setattr(resubmit, "make_client", lambda *_, **__: Lost())
    with pytest.raises(Failure) as failed:
        resubmit.post_again(
            Session(addresses=["127.0.0.1:1"], ca="ca.crt"),
            CONFIG,
            [Record(0, 1, 0, "id", "a", {}, b"x", True)],
            write_concern="1",
            is_confirmed=True,
        )
    assert failed.value.exit_code == ExitCode.UNKNOWN_OUTCOME


def test_records_below_start_offset_require_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    class Later(Log):
        async def status(self) -> SimpleNamespace:
            return SimpleNamespace(begin=5)

    monkeypatch.setattr(resubmit, "make_client", lambda *_, **__: Later())
    session, config = Session(addresses=["127.0.0.1:1"], ca="ca.crt"), CONFIG
    for offset, error in ((4, click.UsageError), (5, Failure)):
        records = [Record(offset, 1, 0, "id", "a", {}, b"x", True)]
        with pytest.raises(error):
            resubmit.post_again(session, config, records, write_concern="1", is_confirmed=False)


def test_a_limited_token_posts_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    class Limited(Log):
        async def principal(self) -> Principal:
            return Principal("anna", ("writer",), streams=("hr",))

    monkeypatch.setattr(resubmit, "make_client", lambda *_, **__: Limited())
    session = Session(addresses=["127.0.0.1:1"], ca="ca.crt")
    records = [Record(0, 1, 0, "hr:1", "a", {}, b"x", True)]
    with pytest.raises(Failure, match="resubmit needs access to all records"):
        resubmit.post_again(session, CONFIG, records, write_concern="1", is_confirmed=True)
