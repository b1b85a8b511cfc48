"""Check that the JavaScript verifier, run in Chromium, produces the same results as ``verify-receipt``."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("selenium", reason="only in the environment for development")

from random import Random

from replicad.errors import KeyFileError, VerificationError
from replicad.gateway.verifier import verifier_page
from replicad.log.checkpoint import to_base64
from replicad.log.receipt import verify_receipt
from replicad.query.hints import HintCode
from replicad.text.json_text import time_text
from replicad.wire.evidence import verify_evidence
from tests.fuzz.mutate import mutate
from tests.fuzz.registry import CORPUS
from tests.support.browser import CHROMIUM, DRIVER, Browser, running_browser
from tests.support.odd_evidence import CASES, evidence_file, verdict_of
from tests.support.odd_receipts import POLICY, edge_cases, mutated_cases
from tests.support.recorded_receipts import TESTS, VECTOR, Case, recorded_cases

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")

CASES_AT_ONCE = 500
CHECKS = {"format", "origin", "signature", "cosignature", "quorum", "inclusion", "offset", "salt", "payload", "headers"}
OUTCOMES = {"proved", "invalid policy", *CHECKS}
#: Follows the script of verify.html, and so can see its modules. Any other error than these two fails the test.
REPORTER = """
async function report({ headers, ...files }) {
  const bytes = Object.entries(files).map(([name, text]) => [name, modules["bytes.js"].fromBase64(text)]);
  try {
    const verified = await modules["receipt.js"].verifyReceipt({ headers, ...Object.fromEntries(bytes) });
    return {
      outcome: "proved",
      facts: ["origin", "offset", "id", "author", "time", "size", "nodes"].map((name) => String(verified[name])),
      cosigners: [...verified.cosigners].map(([node, timeS]) => [node, Number(timeS)]),
      checked: [verified.payload !== null, verified.headers !== null],
    };
  } catch (error) {
    if (error instanceof modules["policy.js"].InvalidPolicy) return { outcome: "invalid policy" };
    if (error instanceof modules["checkpoint.js"].VerificationError) return { outcome: error.check };
    throw error;
  }
}
window.verdictsOf = (files, policy) => Promise.all(files.map(async (file) => {
  const { fromBase64 } = modules["bytes.js"];
  const { verifyEvidence } = modules["evidence.js"];
  try {
    return `verified ${(await verifyEvidence(new Blob([fromBase64(file)]), fromBase64(policy), () => {})).count}`;
  } catch (error) {
    return `${error.check} ${/^line ([0-9]+)/.exec(error.message)?.[1] ?? "end"}`;
  }
}));
window.claimsOf = (files, policy) => Promise.all(files.map(async (file) => {
  const { fromBase64 } = modules["bytes.js"];
  const { verifyEvidence } = modules["evidence.js"];
  const { query, hints } = await verifyEvidence(new Blob([fromBase64(file)]), fromBase64(policy), () => {});
  return [query, hints.map(({ code, text }) => [code, text])];
}));
window.reportAll = async (cases) => JSON.stringify(await Promise.all(JSON.parse(cases).map(report)));
"""


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    directory = tmp_path_factory.mktemp("browser")
    file = directory / "verify.html"
    file.write_bytes(verifier_page().content)
    with running_browser(directory) as running:
        running.driver.get(file.as_uri())
        script = running.value("document.scripts[0].text")
        running.driver.execute_script(f'"use strict";{script}{REPORTER}')
        yield running


def report_of_python(case: Case) -> dict[str, Any]:
    try:
        verified = verify_receipt(case.receipt, case.policy, payload=case.payload, headers=case.headers)
    except KeyFileError:
        return {"outcome": "invalid policy"}
    except VerificationError as error:
        return {"outcome": error.check}
    time = time_text(verified.time_ms)
    facts = (verified.origin, verified.offset, verified.id, verified.author, time, verified.size, verified.nodes)
    return {
        "outcome": "proved",
        "facts": list(map(str, facts)),
        "cosigners": list(map(list, verified.cosigners.items())),
        "checked": [verified.payload_checked, verified.headers_checked],
    }


def agreed_outcomes(browser: Browser, cases: Sequence[Case]) -> set[str]:
    """Assert that both verifiers agree on every case, and return the outcomes that occurred."""
    outcomes = set()
    for start in range(0, len(cases), CASES_AT_ONCE):
        batch = cases[start : start + CASES_AT_ONCE]
        inputs = [{name: value for name, value in case._asdict().items() if value is not None} for case in batch]
        reports = json.loads(browser.value("reportAll(arguments[0])", json.dumps(inputs, default=to_base64)))
        for case, report in zip(batch, reports, strict=True):
            assert report == report_of_python(case), f"{case!r:.5000}"
            outcomes.add(report["outcome"])
    return outcomes


def files_with_receipts(*directories: str) -> list[Path]:
    """Return the test files that verify or parse receipts, except those that use a browser themselves."""
    texts = {file: file.read_text("utf-8") for name in directories for file in (TESTS / name).rglob("test_*.py")}
    call = re.compile(r"\b(verify|parse)_receipt\(")
    return sorted(file for file, text in texts.items() if call.search(text) and "selenium" not in text)


def test_the_verifiers_agree_on_all_receipts_of_the_unit_tests(browser: Browser, tmp_path: Path) -> None:
    cases = recorded_cases(files_with_receipts("unit"), tmp_path)
    cases += [VECTOR._replace(receipt=file.read_bytes()) for file in CORPUS.glob("proofs.receipt/*")]
    cases += [VECTOR._replace(policy=file.read_bytes()) for file in CORPUS.glob("proofs.policy/*")]
    assert len(cases) > 3000
    assert agreed_outcomes(browser, cases) == OUTCOMES


@pytest.mark.slow
def test_the_verifiers_agree_on_the_receipts_of_clusters_and_archives(browser: Browser, tmp_path: Path) -> None:
    cases = recorded_cases(files_with_receipts("property", "integration"), tmp_path)
    assert "proved" in agreed_outcomes(browser, cases)


def test_the_verifiers_agree_at_all_limits(browser: Browser) -> None:
    assert agreed_outcomes(browser, edge_cases()) == OUTCOMES - {"origin", "offset"}


def test_the_verifiers_agree_on_random_changes(browser: Browser) -> None:
    assert agreed_outcomes(browser, list(mutated_cases(seed=1, count=3000))) == OUTCOMES - {"salt"}


def test_both_verifiers_report_the_same_hints(browser: Browser) -> None:
    files = [file for file, verdict in CASES.values() if verdict.startswith("verified")]
    files.append(evidence_file(hints=list(HintCode), late_hints=["__proto__", "constructor", "9", "10"]))
    claims = browser.value("claimsOf(...arguments)", list(map(to_base64, files)), to_base64(POLICY))
    for file, claim in zip(files, claims, strict=True):
        evidence = verify_evidence(file.splitlines(), POLICY)
        list(evidence)
        assert claim == [evidence.query, [[hint.code, hint.text] for hint in evidence.hints]]


def test_both_verifiers_agree_on_forged_evidence_files(browser: Browser) -> None:
    files = [file for file, _ in CASES.values()]
    seeds = [CASES[name][0] for name in ("ascending", "odd text", "binary", "erased", "hints")]
    rng = Random(1)
    files += [mutate(rng.choice(seeds), rng, seeds) for _ in range(1000)]
    verdicts = browser.value("verdictsOf(...arguments)", list(map(to_base64, files)), to_base64(POLICY))
    for file, verdict in zip(files, verdicts, strict=True):
        assert verdict == verdict_of(file), file
