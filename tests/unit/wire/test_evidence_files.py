"""Test the verification of evidence files."""

from __future__ import annotations

import json
from io import BytesIO
from pathlib import Path

import pytest

from replicad.cli.main import main
from replicad.errors import VerificationError
from replicad.wire.evidence import MAX_HINTS, verify_evidence
from tests.support.odd_evidence import CASES, HINTED, evidence_file, verdict_of
from tests.support.odd_receipts import POLICY, Claim


def verify_with_cli(file: bytes, directory: Path, *options: str) -> int:
    (directory / "evidence").write_bytes(file)
    (directory / "policy").write_bytes(POLICY)
    return main(["verify-receipt", str(directory / "evidence"), "--policy", str(directory / "policy"), *options])


@pytest.mark.parametrize("name", CASES)
def test_forgeries_are_rejected_with_their_line_number(name: str) -> None:
    file, expected = CASES[name]
    assert verdict_of(file) == expected


@pytest.mark.parametrize("name", CASES)
def test_cli_reaches_the_same_verdict(name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file, expected = CASES[name]
    code = verify_with_cli(file, tmp_path)
    out, err = capsys.readouterr()
    check, number = expected.split()
    if check == "verified" and b'"erased":true' in file:
        assert code == 16
        assert f"verified: {number} record" in out
    elif number in ("0", "end"):  # no records, or no closing count
        assert code == 10
    elif check == "verified":
        assert code == 0
        assert f"verified: {number} record" in out[-1000:]  # the verdict is still on the screen
    else:
        assert code == 10
        assert f"({check} check): line {number}:" in err


@pytest.mark.parametrize("name", ["modified payload", "interrupted", "two files"])
def test_rejected_file_also_fails_a_second_loop(name: str) -> None:
    file, _ = CASES[name]
    evidence = verify_evidence(BytesIO(file), POLICY)
    for _attempt in range(2):
        with pytest.raises(VerificationError):
            list(evidence)


def test_cli_shows_hints_as_unverified_claims(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert verify_with_cli(HINTED, tmp_path) == 0
    out = capsys.readouterr().out
    assert "query (NOT VERIFIED): kind:order\n" in out
    assert "exporter's hint (NOT VERIFIED): the range contains erased records, which might have matched (erased)" in out
    assert out.count("exporter's hint (NOT VERIFIED)") == 3

    assert verify_with_cli(HINTED, tmp_path, "--output=json") == 0
    summary = json.loads(capsys.readouterr().out.splitlines()[-1])
    assert [hint["code"] for hint in summary["hints"]] == ["erased", "stale", "undated"]
    assert (summary["query"], summary["hints_checked"], summary["completeness_checked"]) == ("kind:order", False, False)


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("written by release 0.6", "no hints about missing records, which does not prove that it is complete"),
        ("hints without records", "proves nothing; exporter's hint (NOT VERIFIED): the range contains erased records"),
        ("malformed hint in the query", "query (NOT VERIFIED): kind:order, hints=["),
    ],
)
def test_cli_reports_absent_and_odd_hints(
    name: str, shown: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, _ = CASES[name]
    verify_with_cli(file, tmp_path)
    output = "".join(capsys.readouterr())
    assert shown in output
    assert "\x1b" not in output


def test_odd_codes_from_a_node_do_not_invalidate_the_file() -> None:
    many = [f"code_{number:02}" for number in range(MAX_HINTS + 1)]
    evidence = verify_evidence(BytesIO(evidence_file(Claim(), hints=["Not a code\n"], late_hints=many)), POLICY)
    assert len(list(evidence)) == 1
    assert [hint.code for hint in evidence.hints] == [*many[:MAX_HINTS], "other"]
