"""Tests for the cost of word splitting, including large payloads. See test_text.py for matching behavior."""

from __future__ import annotations

import json
import random
import re
import time
from cProfile import Profile
from unittest.mock import patch

import pytest

from replicad.query import words
from replicad.query.escapes import ESCAPE_LEVELS, readings_of
from replicad.query.scanning import STEP_BYTES, matches_in, position_of
from replicad.query.text import Payload, pattern_test
from replicad.query.words import fold
from tests.support.texts import block_of, words_of


def test_ordinary_events_have_no_disguise() -> None:
    event = r'{"uri":"\/a?b=1&id=0B1C2D3E4F#top","note":"95% of \"#4711\" für Иван","ports":[22,80],"a":"a0=7ffd12"}'
    assert not block_of(event.encode()).disguised()


def test_escapes_that_change_no_word_add_nothing_to_the_index() -> None:
    assert words_of(rb'{"reason":"allowed by \"admin\" for \/api"}') == b" reason allowed by admin for api "


def test_a_payload_cannot_multiply_its_size() -> None:
    assert len(list(readings_of(b"\\\\%" + b"25" * 100))) == 2 + ESCAPE_LEVELS
    phrase = "\N{ARABIC LIGATURE SALLALLAHOU ALAYHE WASALLAM}".encode()
    assert fold(phrase) == phrase


def test_a_long_run_is_not_cut_within_a_character() -> None:
    text = "é" + "\U00020000" * 300
    assert list(readings_of(json.dumps(text).encode()))[1] == f'"{text}"'.encode()
    assert fold(("あ" + "か\u3099" * 300).encode()) == ("あ" + "が" * 300).encode()


@pytest.mark.extended
def test_the_border_of_a_step_changes_no_word() -> None:
    text = "U\u0308b,  删\\u0061%41\\\\n".encode()
    for shift in range(len(text)):
        before = b"x" * (STEP_BYTES - shift - 1)
        after = b"y" * (STEP_BYTES // 2)
        words = words_of(b" ".join([before, text, after]))
        assert words.replace(before, b"x").replace(after, b"y") == words_of(b"x %b y" % text)


@pytest.mark.parametrize("start", range(STEP_BYTES - 4, STEP_BYTES + 2))
def test_the_border_of_a_step_changes_no_match(start: int) -> None:
    content = b" " * start + b"aaaa" + b" " * STEP_BYTES
    assert position_of(b"aaaa", content) == start
    assert [match.span() for match in matches_in(re.compile(b"a{1,9}"), content)] == [(start, start + 4)]


@pytest.mark.parametrize("unit", ["\u0301\u0316", "\u0f73", "\\", "\x1b[1;", "1.", "1:", "a", " "])
def test_no_repetition_takes_quadratic_time(unit: str) -> None:
    payload = Payload(b"a" + unit.encode() * (STEP_BYTES // len(unit.encode())))
    began_s = time.thread_time()
    for text in ("a b", "0.0.0.0/0", "8000::/1", "a*a*a*b"):
        assert not pattern_test(text.split("*")).accepts(payload)
    assert time.thread_time() - began_s < 1


@pytest.mark.parametrize("unit", [b"a\xff", "é€ ".encode(), "a\u0316 \u0316".encode(), "ﬃ ".encode(), "删,".encode()])
def test_no_function_is_called_for_each_word(unit: bytes) -> None:
    words_of(unit)  # builds the tables
    with Profile() as profile:
        words_of(unit * 1000)
    assert sum(entry.callcount for entry in profile.getstats()) < 1000


def test_a_reading_without_the_letters_of_a_word_is_not_split_into_words() -> None:
    with patch("replicad.query.text.word_line", side_effect=AssertionError):
        assert not Payload("é%41".encode()).has_phrase(b" anna ")


def test_a_mark_is_not_composed_with_an_ascii_separator() -> None:
    payload = "a=\u0338 <\ufe00\u0338".encode()
    assert fold(payload) == "a=\u0338 <\u0338".encode()


@pytest.mark.parametrize("seed", range(5))
def test_converting_only_the_non_ascii_stretch_changes_nothing(seed: int) -> None:
    rng = random.Random(seed)
    parts = [*(text.encode() for text in 'aIi1 ="\u0301\u0307\u0338éİß删ก\uff21\ufe0f\u2122\ufb01'), b"\xff", b"\xe2"]
    for _ in range(2000):
        piece = b"".join(rng.choices(parts, k=rng.randrange(8)))
        folded = words._fold_unicode(piece.lower())
        assert words.fold(piece) == folded, piece
        assert words.spaced_words(folded).split() == words._separate_unicode(folded.translate(words._ASCII)).split()
