"""Test the verification of evidence files."""

from __future__ import annotations

from io import BytesIO
from pathlib import Path

import pytest

from replicad.cli.main import main
from replicad.errors import VerificationError
from replicad.wire.evidence import verify_evidence
from tests.support.odd_evidence import CASES, verdict_of
from tests.support.odd_receipts import POLICY


@pytest.mark.parametrize("name", CASES)
def test_forgeries_are_rejected_with_their_line_number(name: str) -> None:
    file, expected = CASES[name]
    assert verdict_of(file) == expected


@pytest.mark.parametrize("name", CASES)
def test_cli_reaches_the_same_verdict(name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file, expected = CASES[name]
    (tmp_path / "evidence").write_bytes(file)
    (tmp_path / "policy").write_bytes(POLICY)
    code = main(["verify-receipt", str(tmp_path / "evidence"), "--policy", str(tmp_path / "policy")])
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
