"""Test that every log event, including library output, produces exactly one line in both log formats."""

from __future__ import annotations

import io
import json
import logging
import os
import re
import shlex
import subprocess
import sys
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replicad.errors import Applied
from replicad.process.logger import _utc, get_logger, set_up_logging

TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    root, own = logging.getLogger(), logging.getLogger("replicad")
    levels = (root.level, own.level)
    yield
    logging.captureWarnings(False)
    root.handlers = [handler for handler in root.handlers if type(handler).__module__ != "replicad.process.logger"]
    root.setLevel(levels[0])
    own.setLevel(levels[1])


def lines(action: Callable[[], object], *, level: str = "info", format: str = "text") -> list[str]:
    """Return the lines logged while ``action`` runs, split at every kind of line break."""
    stream = io.StringIO()
    root = logging.getLogger()
    others, root.handlers = root.handlers, []  # pytest's own, which raise what a log must swallow
    try:
        set_up_logging(level, format, stream=stream)
        action()
    finally:
        root.handlers = others
    text = stream.getvalue()
    assert not text or text.endswith("\n")
    return text.splitlines()


def one_line(action: Callable[[], object], *, format: str = "text") -> str:
    (line,) = lines(action, format=format)
    return line


def test_an_event_is_a_line_of_time_level_event_fields_and_text() -> None:
    line = one_line(lambda: get_logger("replicad.daemon.node").info("opened", "open for posts", epoch=3, size=10))
    assert re.fullmatch(
        rf'time={TIME} level=info event=opened epoch=3 size=10 msg="open for posts"',
        line,
    )


def test_the_same_event_as_json_is_an_object_with_typed_values() -> None:
    line = one_line(
        lambda: get_logger("replicad.daemon.node").warning(
            "lag", "behind", lag=3, ratio=0.1 + 0.2, down=True, peer=None
        ),
        format="json",
    )
    record = json.loads(line)
    assert re.fullmatch(TIME, record.pop("time"))
    assert record == {
        "level": "warning",
        "event": "lag",
        "lag": 3,
        "ratio": 0.3,
        "down": True,
        "peer": None,
        "msg": "behind",
    }


def test_the_time_is_utc_to_the_millisecond() -> None:
    assert _utc(1_700_000_000.9999) == "2023-11-14T22:13:20.999Z"


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("plain", "plain"),
        ("127.0.0.1:50052", "127.0.0.1:50052"),
        ("two words", '"two words"'),
        ("", '""'),
        ("a=b", '"a=b"'),
        ('say "x"', '"say \\"x\\""'),
        ("back\\slash", '"back\\\\slash"'),
        ("a\nb\r\tc", '"a\\nb\\r\\tc"'),
        ("\x1b[31m", '"\\u001b[31m"'),
        ("a\u2028b\x85c", '"a\\u2028b\\u0085c"'),
        ("\u202eevil", '"\\u202eevil"'),
        ("\ud800", '"\\ud800"'),
        ("d'or", '"d\'or"'),  # shell-style splitting recovers it too
        ("\U000e0001", '"\\udb40\\udc01"'),
        ("caf\u00e9", '"caf\\u00e9"'),
        (True, "true"),
        (None, ""),
        (1.5, "1.5"),
        (float("nan"), "nan"),
        (b"\x00\xff", "00ff"),
        (b"x" * 65, '"<65 bytes>"'),
        (Applied.UNKNOWN, "unknown"),
        (object(), "<object>"),
        ({"token": "hunter2"}, "<dict>"),
    ],
)
def test_a_value_is_quoted_only_when_it_must_be(value: Any, shown: str) -> None:
    line = one_line(lambda: get_logger("replicad.x").info("e", v=value))
    assert line.endswith(f" event=e v={shown}")


@given(st.text(), st.text(), st.sampled_from(["text", "json"]))
def test_any_value_is_logged_on_one_line_and_round_trips_through_json(text: str, value: str, form: str) -> None:
    line = one_line(lambda: get_logger("replicad.x").info("e", text, v=value), format=form)
    assert line.isprintable()
    if form == "json":
        record = json.loads(line)
        assert (record["v"], record.get("msg", "")) == (value, text)
    else:
        assert all("=" in pair for pair in shlex.split(line))


def test_a_percent_sign_in_a_text_is_literal() -> None:
    assert one_line(lambda: get_logger("replicad.x").info("e", "100 %s %d")).endswith('msg="100 %s %d"')


def test_a_very_long_value_is_truncated_and_marked() -> None:
    line = one_line(lambda: get_logger("replicad.x").info("e", "m" * 100_000, v="v" * 100_000))
    assert len(line) < 10_000
    assert "...(100000 characters)" in line


def test_levels_below_the_set_one_are_silent() -> None:
    def action() -> None:
        for level in ("debug", "info", "warning", "error"):
            getattr(get_logger("replicad.x"), level)(level)

    logged = {
        level: [line.partition("event=")[2] for line in lines(action, level=level)]
        for level in ("debug", "info", "warning", "error")
    }
    assert logged == {
        "debug": ["debug", "info", "warning", "error"],
        "info": ["info", "warning", "error"],
        "warning": ["warning", "error"],
        "error": ["error"],
    }


def test_library_logs_use_the_same_format() -> None:
    library = logging.getLogger("grpc._server")
    line = one_line(lambda: library.error("Exception calling %s:\n%s", "application", "boom"))
    assert line.endswith('level=error event=library logger=grpc._server msg="Exception calling application:\\nboom"')


def test_libraries_log_info_only_at_level_debug_and_never_debug() -> None:
    def action() -> None:
        logging.getLogger("asyncio").info("info")
        logging.getLogger("asyncio").debug("debug")

    assert lines(action) == []
    assert [line.partition("msg=")[2] for line in lines(action, level="debug")] == ["info"]


def test_a_python_warning_is_logged_as_a_line() -> None:
    def action() -> None:
        with warnings.catch_warnings():
            warnings.simplefilter("always")
            logging.captureWarnings(True)
            warnings.warn("old\nways", DeprecationWarning, stacklevel=1)

    assert "event=library logger=py.warnings" in one_line(action)


@pytest.mark.parametrize("form", ["text", "json"])
def test_a_traceback_stays_on_the_line_of_its_event(form: str) -> None:
    def action() -> None:
        try:
            raise ValueError("line one\nline two")
        except ValueError as exc:
            get_logger("replicad.x").error("bug", "a bug of ours", exc=exc)

    line = one_line(action, format=form)
    assert "Traceback (most recent call last)" in line
    assert "ValueError: line one\\nline two" in line


def test_a_second_setup_replaces_the_first() -> None:
    first, second = io.StringIO(), io.StringIO()
    set_up_logging(stream=first)
    set_up_logging("info", "json", stream=second)
    get_logger("replicad.x").info("e")
    assert first.getvalue() == ""
    assert json.loads(second.getvalue())["event"] == "e"


def test_a_closed_stream_raises_no_error() -> None:
    stream = io.StringIO()
    set_up_logging(stream=stream)
    stream.close()
    get_logger("replicad.x").info("e", "nobody reads this")


def test_standard_error_is_the_default_and_standard_output_stays_clean(tmp_path: Path) -> None:
    script = "from replicad.process.logger import get_logger, set_up_logging; set_up_logging(); "
    script += "get_logger('replicad.x').info('e', 'caf\\u00e9 \\ud800')"
    done = subprocess.run(
        [sys.executable, "-c", script],
        capture_output=True,
        check=True,
        timeout=30,
        cwd=Path(__file__).parents[3],
        env={"LC_ALL": "C", "PYTHONDONTWRITEBYTECODE": "1"},
    )
    assert done.stdout == b""
    assert done.stderr.count(b"\n") == 1
    assert b"event=e" in done.stderr


def test_lines_are_dropped_and_counted_while_the_reader_of_a_pipe_is_stopped() -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb", buffering=0) as reader, os.fdopen(writing, "w") as stream:
        set_up_logging(stream=stream)
        for _ in range(100):  # more than a pipe holds
            get_logger("replicad").info("starting", "x" * 4000, detail="y" * 2000)
        whole = reader.read(1 << 20).count(b"\n")
        get_logger("replicad").info("stopped")
        last = reader.read(1 << 20).splitlines()[-1]
    assert last.startswith(b"time=")
    assert last.endswith(b"event=stopped lines_dropped=%d" % (100 - whole))
