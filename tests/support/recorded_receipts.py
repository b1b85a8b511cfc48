"""Capture the receipts and policies that other tests use, so that they can be replayed against a second verifier.

:func:`recorded_cases` runs those tests in a subprocess with this module loaded as a pytest plugin.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from replicad.log.checkpoint import Checkpoint
from replicad.log.policy import Cosigned, Policy, parse_policy
from replicad.log.receipt import RecordProof, Verified, parse_receipt, verify_receipt
from tests.support.programs import ROOT

TESTS = ROOT / "tests"
_FILE_VARIABLE = "RECORDED_RECEIPTS"
_verify_checkpoint = Policy.verify


class Case(NamedTuple):
    """The inputs of a verifier."""

    receipt: bytes
    policy: bytes
    payload: bytes | None = None
    headers: Mapping[str, str] | None = None


VECTOR = Case((TESTS / "vectors/receipt.tlog-proof").read_bytes(), (TESTS / "vectors/policy").read_bytes())


def recorded_cases(test_files: Iterable[Path], directory: Path) -> list[Case]:
    """Run these test files and return every input that they verified or parsed."""
    file = directory / "cases.pickle"
    options = ("-q", "-p", "tests.support.recorded_receipts", "-p", "no:cacheprovider")
    env = os.environ | {_FILE_VARIABLE: str(file), "PYTEST_ADDOPTS": ""}
    subprocess.run([sys.executable, "-m", "pytest", *options, *test_files], cwd=ROOT, env=env, check=True)
    return list(pickle.loads(file.read_bytes()))  # noqa: S301 - written by the subprocess above


def _as_bytes(text: str | bytes) -> bytes:
    return text.encode(errors="surrogatepass") if isinstance(text, str) else text


class _Recorder:
    """Wraps the functions of the same names to record their inputs. Incomplete cases are filled in from VECTOR."""

    def __init__(self) -> None:
        self.cases: list[Case] = []
        self._policies: dict[bytes, Policy] = {}  # keyed by source text
        self._is_verifying = False  # suppresses recording of the nested calls that verify_receipt makes

    def verify_receipt(
        self,
        receipt: str | bytes,
        policy: str | bytes | Policy,
        *,
        payload: str | bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Verified:
        policy_text = self._text_of(policy) if isinstance(policy, Policy) else _as_bytes(policy)
        payload = None if payload is None else _as_bytes(payload)
        headers = None if headers is None else dict(headers)
        self._add(Case(_as_bytes(receipt), policy_text, payload, headers))
        self._is_verifying = True
        try:
            return verify_receipt(receipt, policy, payload=payload, headers=headers)
        finally:
            self._is_verifying = False

    def parse_receipt(self, receipt: str | bytes) -> RecordProof:
        self._add(VECTOR._replace(receipt=_as_bytes(receipt)))
        return parse_receipt(receipt)

    def parse_policy(self, policy: str | bytes) -> Policy:
        self._add(VECTOR._replace(policy=_as_bytes(policy)))
        parsed = parse_policy(policy)
        self._policies[_as_bytes(policy)] = parsed
        return parsed

    def verify_checkpoint(self, policy: Policy, checkpoint: Checkpoint) -> Cosigned:
        if not self._is_verifying and policy in self._policies.values():
            receipt = replace(parse_receipt(VECTOR.receipt), checkpoint=checkpoint).encode()
            self._add(Case(_as_bytes(receipt), self._text_of(policy)))
        return _verify_checkpoint(policy, checkpoint)

    def _add(self, case: Case) -> None:
        if not self._is_verifying:
            self.cases.append(case)

    def _text_of(self, policy: Policy) -> bytes:
        return next(text for text, parsed in self._policies.items() if parsed == policy)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Patch the functions before any test or conftest.py imports them, and save the cases on exit."""
    recorder = _Recorder()

    def verify(policy: Policy, checkpoint: Checkpoint) -> Cosigned:
        return recorder.verify_checkpoint(policy, checkpoint)

    def save() -> None:
        Path(os.environ[_FILE_VARIABLE]).write_bytes(pickle.dumps(recorder.cases))

    patch = pytest.MonkeyPatch()
    patch.setattr("replicad.log.receipt.verify_receipt", recorder.verify_receipt)
    patch.setattr("replicad.log.receipt.parse_receipt", recorder.parse_receipt)
    patch.setattr("replicad.log.policy.parse_policy", recorder.parse_policy)
    patch.setattr(Policy, "verify", verify)
    early_config.add_cleanup(save)
