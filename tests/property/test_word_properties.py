"""Property tests for the assumptions that the search index and the prefilter make about word splitting."""

from __future__ import annotations

import json
from itertools import combinations, cycle
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from replicad.query import escapes
from replicad.query.text import pattern_test
from replicad.query.words import words_in
from tests.support.texts import checked_accepts, words_of

ASCII_PARTS = ["Anna", "7", "41", "011", "cmd", "=", "6C73202F", "&", "lt;", "%", "%41", "#", *' ./:-"_@']
ASCII_PARTS += ["10.1.2.3", "10.0.0.0/8", "2001:0DB8::1", "::ffff:", "li", "@example.org", '"MESSAGE":', "[65"]
OTHER_PARTS = ["\\", "\\n", "\\u00e9", "\\x41", "\\ud83d", "\x1b[1m", "\0", *"éßİ删ก§™\u0301\u0e49\u200b\uff21\ufe0f"]
ascii_parts = st.lists(st.sampled_from(ASCII_PARTS), max_size=6)
any_parts = st.lists(st.sampled_from(ASCII_PARTS + OTHER_PARTS) | st.characters(codec="utf-8"), max_size=6)


@given(ascii_parts | any_parts, st.binary(max_size=1))
def test_an_accepted_payload_has_the_terms_and_needles(parts: list[str], last_byte: bytes) -> None:
    content = "".join(parts).encode() + last_byte
    for start, stop in combinations(range(len(parts) + 1), 2):
        text = "".join(parts[start:stop])
        for pieces in ([text], [text, ""], ["", text], parts[start:stop]):
            try:
                test = pattern_test(pieces)
            except ValueError:
                continue
            checked_accepts(test, content)
            assert not checked_accepts(test, b"")
            assert pattern_test(test.pieces) == test


@given(ascii_parts.map("".join), any_parts.map("".join), st.lists(st.booleans(), min_size=1), st.floats())
def test_a_payload_has_the_words_of_its_values(value: str, other: str, are_escaped: list[bool], number: float) -> None:
    spelled = "".join(
        f"\\u{ord(character):04x}" if is_escaped else json.dumps(character)[1:-1].replace("/", "\\/")
        for character, is_escaped in zip(value, cycle(are_escaped))
    )
    key = json.dumps(other, ensure_ascii=are_escaped[0])
    payload = f'{{{key}:["{spelled}",{json.dumps(number)}]}}'
    assert json.loads(payload)[other][0] == value
    assert {*words_in(value), *words_in(json.dumps(number))} <= set(words_of(payload.encode()).split())


@given(
    st.lists(st.sampled_from([b"\\", b"\\\\", b'"', b"/", b"n", b"t", b"x", b"u0041", b"u005c", b"\0"]), max_size=40)
)
def test_many_json_escapes_are_decoded_like_a_few(parts: list[bytes]) -> None:
    payload = b"".join(parts)
    with patch.object(escapes, "_MANY_BACKSLASHES", 0):
        in_bulk = list(escapes.readings_of(payload))
    with patch.object(escapes, "_MANY_BACKSLASHES", len(payload) + 1):
        assert in_bulk == list(escapes.readings_of(payload))
