"""Test that ``verify-receipt`` checks all of its input and reports what it could not check."""

from __future__ import annotations

import json
from codecs import BOM_UTF8
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from replicad.cli.main import main
from replicad.cli.options import Session
from replicad.cli.verify_receipt import command
from replicad.errors import VerificationError
from tests.support.odd_receipts import POLICY, Claim

HEADERS = {"a=b": "c\0"}  # --header can express neither this key nor this value


def verify(directory: Path, headers: bytes, *options: str) -> Result:
    (directory / "receipt").write_bytes(Claim(headers=HEADERS).signed().receipt)
    (directory / "policy").write_bytes(POLICY)
    (directory / "headers").write_bytes(headers)
    files = (f"{directory}/receipt", f"--policy={directory}/policy", f"--headers-file={directory}/headers")
    return CliRunner().invoke(command, [*files, *options], obj=Session(), catch_exceptions=False)


@pytest.mark.parametrize("start", [b"", BOM_UTF8])
def test_true_headers_are_verified(tmp_path: Path, start: bytes) -> None:
    assert "headers: verified" in verify(tmp_path, start + json.dumps(HEADERS).encode()).output


@pytest.mark.parametrize("headers", [b"{}", rb'{"a": "b=c\u0000"}', rb'{"a=b": "\ud800"}'])
def test_other_headers_are_rejected(tmp_path: Path, headers: bytes) -> None:
    with pytest.raises(VerificationError, match="headers do not match"):
        verify(tmp_path, headers)


@pytest.mark.parametrize("headers", [b"", b"\xff", b"[]", b"null", b'{"a": 1}', rb'{"a=b": "", "a=b": "c\u0000"}'])
def test_file_must_be_an_object_of_strings(tmp_path: Path, headers: bytes) -> None:
    result = verify(tmp_path, headers)
    assert result.exit_code == 2
    assert "with unique keys" in result.output


def test_no_header_is_ignored_beside_the_file(tmp_path: Path) -> None:
    assert verify(tmp_path, json.dumps(HEADERS).encode(), "--header=paid=yes").exit_code == 2


def test_first_line_reports_verification_only_if_content_was_checked(tmp_path: Path) -> None:
    headers = json.dumps(HEADERS).encode()
    assert verify(tmp_path, headers).output.startswith("content NOT CHECKED (payload): offset ")
    (tmp_path / "payload").write_bytes(Claim().payload)
    assert verify(tmp_path, headers, f"--payload={tmp_path}/payload").output.startswith("verified: offset ")


@pytest.mark.parametrize(
    "arguments",
    [
        "verify-receipt --payload",
        "verify-receipt --policy",
        "verify-receipt --headers-file",
        "verify --config",
        "checkpoint --policy",
        "post --id",
        "quarantine list --config",
    ],
)
def test_repeated_option_is_rejected(arguments: str, capsys: pytest.CaptureFixture[str]) -> None:
    *names, option = arguments.split()
    assert main([*names, option, "forged", f"{option}=genuine"]) == 2
    assert f"{option} was specified 2 times" in capsys.readouterr().err
