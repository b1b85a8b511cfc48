"""Test verification in the record dialog and a local verify.html. All tests share one browser and cluster."""

from __future__ import annotations

import json
import re
import signal
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

import pytest

pytest.importorskip("selenium", reason="only in the environment for development")

from cryptography.fernet import Fernet
from selenium.webdriver import Keys

from replicad.client import Client, Encryption
from replicad.dev import DevCluster
from replicad.gateway.search_results import record_format
from replicad.gateway.verifier import verifier_page
from replicad.log.checkpoint import to_base64
from replicad.log.policy import parse_policy
from replicad.log.public_key import make_verifier
from tests.integration.web_ui.odd_payloads import odd_payloads
from tests.support.browser import CHROMIUM, DRIVER, Browser, running_browser
from tests.support.commandline import CommandLine
from tests.support.erasure import erase_records
from tests.support.gateway import TOKEN, running_gateway
from tests.support.nodes import PATIENT, running_cluster
from tests.support.odd_receipts import KEYS, POLICY, Claim
from tests.support.page import activate, sign_in, visit, wait_for_commit, wait_for_total
from tests.support.rawlog import new_id
from tests.support.recorded_receipts import VECTOR
from tests.support.shared_clusters import SharedClusters
from tests.support.waiting import PATIENCE_S, eventually_true

pytestmark = pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="install chromium and chromium-driver")

PAYLOAD = b"pay 100 EUR"
#: Answers the requests whose URL begins with a prefix by a function of the real call. The latest one alone applies.
INTERCEPT = """
window.realFetch ??= fetch;
window.fetch = (url, options) => {
  const real = (otherUrl = url) => realFetch(otherUrl, options);
  return url.startsWith(arguments[0]) ? (async () => ANSWER)() : real();
};
"""
LIE = "new Response((await (await real()).text()).replaceAll(arguments[1], arguments[2]))"
#: Holds back the next check of a signature until release() is called, and counts the calls of WebCrypto in progress.
HOLD_BACK = """
const released = new Promise((resolve) => (window.release = resolve));
window.running = 0;
for (const name of ["verify", "digest", "importKey"]) {
  const real = crypto.subtle[name].bind(crypto.subtle);
  crypto.subtle[name] = async (...parameters) => {
    running += 1;
    if (name === "verify" && !window.isHeld) {
      window.isHeld = true;
      await released;
    }
    return real(...parameters).finally(() => (running -= 1));
  };
}
"""


class Site(NamedTuple):
    cluster: DevCluster
    client: Client
    url: str
    offset: int  # of a record with PAYLOAD and a header; the next one differs only in ID and time


@pytest.fixture(scope="module")
def site(clusters: SharedClusters, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    cluster = clusters.take(settings=PATIENT)
    with (
        running_gateway(tmp_path_factory.mktemp("gateway"), cluster.client_env()) as gateway,
        Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        posts = [
            client.post(PAYLOAD, id=f"shop:{new_id()}", headers={"kind": "order"}, write_concern="all")
            for _ in range(2)
        ]
        wait_for_commit(cluster, posts[-1].offset)
        yield Site(cluster, client, gateway.url, posts[0].offset)


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    with running_browser(tmp_path_factory.mktemp("browser")) as running:
        yield running


@pytest.fixture
def page(browser: Browser, site: Site) -> Iterator[Browser]:
    """The web UI with the site's record open and verified."""
    browser.driver.get("about:blank")  # changing only the fragment would not reload the page
    sign_in(browser, f"{site.url}/#record={site.offset}")
    expect(browser, "proved")
    yield browser
    assert browser.errors() == []


@pytest.fixture
def verifier(browser: Browser, tmp_path: Path) -> Iterator[Browser]:
    """verify.html, from a local file."""
    browser.driver.get(written(tmp_path / "verify.html", verifier_page().content).as_uri())
    expect(browser, "waiting", "Choose a policy and a receipt.")
    yield browser
    assert browser.errors() == []


def expect(browser: Browser, outcome: str, text: str = "") -> None:
    browser.wait_for(f".proof-verdict[data-outcome={outcome}]", text)
    assert bool(browser.texts(".proof-facts")) == (outcome in ("proved", "partly"))


def facts(browser: Browser) -> dict[str, str]:
    return dict(zip(browser.texts(".proof-facts dt"), browser.texts(".proof-facts dd"), strict=True))


def click(page: Browser, label: str) -> None:
    page.driver.find_element("xpath", f'//*[@id="proof"]//*[.="{label}"]').send_keys(Keys.ENTER)


def intercept(page: Browser, prefix: str, answer: str, *arguments: object) -> None:
    page.driver.execute_script(INTERCEPT.replace("ANSWER", answer), prefix, *arguments)


def open_record(page: Browser, offset: int) -> None:
    """Load a record next to an empty table, reloading it if it is already open."""
    page.value("document.getElementById('proof').replaceChildren()")  # so tests cannot match the previous proof
    visit(page, q="@id:none")
    visit(page, q="@id:none", record=offset)


def written(file: Path, content: bytes) -> Path:
    file.write_bytes(content)
    return file


def evidence(directory: Path, claim: Claim) -> dict[str, Path]:
    return {
        "policy": written(directory / "log.policy", POLICY),
        "receipt": written(directory / "record.tlog-proof", claim.signed().receipt),
        "payload": written(directory / "record.bin", claim.payload),
        "headers": written(directory / "record.headers.json", json.dumps(claim.headers).encode()),
    }


def choose(browser: Browser, files: Mapping[str, Path]) -> None:
    """Select files, keyed by the ID of the element that contains each input."""
    for place, file in files.items():
        browser.find(f"#{place} input").send_keys(str(file))


def drop(browser: Browser, selector: str, *files: Path) -> None:
    box = browser.value("document.querySelector(arguments[0]).getBoundingClientRect()", selector)
    data = {"items": [], "files": list(map(str, files)), "dragOperationsMask": 1}
    for step in ("dragEnter", "dragOver", "drop"):
        event = {"type": step, "x": box["x"] + 9, "y": box["y"] + 9, "data": data}
        browser.driver.execute_cdp_cmd("Input.dispatchDragEvent", event)


def wait_until(browser: Browser, expression: str) -> None:
    eventually_true(lambda: browser.value(expression), what=expression)


def test_verifier_says_what_is_verified_and_what_is_not(verifier: Browser, tmp_path: Path) -> None:
    files = evidence(tmp_path, Claim())
    choose(verifier, {"policy": files["policy"], "receipt": files["receipt"]})
    expect(verifier, "partly", "NOT checked: payload and headers.")
    assert verifier.accessibility_faults() == []
    choose(verifier, {"payload": files["payload"], "headers": files["headers"]})
    expect(verifier, "proved")
    assert facts(verifier) == {
        "In the log": f"{Claim().origin} at offset 5",
        "Stored on": "3 of 3 nodes (n1, n2, n3), by 2026-09-21 14:13:23 UTC",
        "ID": "order-7",
        "Author": "shop",
        "Arrived": "2026-09-21 14:13:20.123 UTC",
        "Headers": '"kind": "order"',
        "Payload": "11 bytespay 100 EUR",
    }
    assert verifier.texts(".proof-fingerprint") == [sha256(POLICY).hexdigest()]
    verifier.wait_for(".proof-trust", "must come from someone you trust")

    # Each edit keeps the file name and produces a different result from the previous edit.
    for kind, content, outcome, text in (
        ("headers", b'{"kind": "refund", "kind": "order"}', "unchecked", "with unique keys"),
        ("headers", BOM_UTF8 + files["headers"].read_bytes(), "proved", ""),
        ("headers", b"{}", "refused", "headers do not match"),
        ("payload", b"", "refused", "payload does not match"),
        ("receipt", files["receipt"].read_bytes().replace(b"\n", b"\r\n"), "refused", "CRLF"),
        ("receipt", files["receipt"].read_bytes().strip(), "refused", "final newline is missing"),
        ("receipt", BOM_UTF8 + files["receipt"].read_bytes(), "refused", "byte order mark"),
        ("policy", POLICY.decode().encode("utf-16"), "unchecked", "byte order mark"),
        ("policy", b"PRIVATE+KEY+secret", "unchecked", "Line 1 of the policy is invalid"),
    ):
        choose(verifier, {kind: written(files[kind], content)})
        expect(verifier, outcome, text)
    verifier.find("[aria-label='Remove the policy']").send_keys(Keys.ENTER)
    expect(verifier, "waiting", "Choose a policy.")
    assert verifier.value("document.activeElement.ariaLabel") == "Choose the policy"
    assert verifier.texts(".proof-fingerprint") == []


def test_no_verdict_outlasts_a_change_of_the_files(verifier: Browser, tmp_path: Path) -> None:
    files = evidence(tmp_path, Claim())
    # Select the policy last, or an earlier check that is still running could be delayed instead.
    choose(verifier, dict(reversed(files.items())))
    expect(verifier, "proved")
    verifier.driver.execute_script(HOLD_BACK)
    choose(verifier, {"payload": files["payload"]})
    wait_until(verifier, "window.isHeld")
    expect(verifier, "checking")
    choose(verifier, {"payload": written(tmp_path / "forged", b"pay 900 EUR")})
    expect(verifier, "refused")
    verifier.value("release()")
    wait_until(verifier, "running === 0")
    expect(verifier, "refused")


def test_drag_and_drop_assigns_files_without_silently_replacing_policy(verifier: Browser, tmp_path: Path) -> None:
    files = evidence(tmp_path, Claim())
    drop(verifier, "h1", *files.values(), tmp_path / "verify.html")
    expect(verifier, "proved")
    drop(verifier, "h1", files["payload"], written(tmp_path / "another", b""))
    expect(verifier, "unchecked", "identify the files by name")
    drop(verifier, "#policy", written(tmp_path / "trusted", VECTOR.policy))
    expect(verifier, "refused", "different logs")
    drop(verifier, "h1", *files.values())
    expect(verifier, "unchecked", "The new policy differs")
    assert verifier.texts("#policy .proof-value") == ["trusted"]


def test_misplaced_files_are_reported_and_multiple_selection_works(verifier: Browser, tmp_path: Path) -> None:
    files = evidence(tmp_path, Claim())
    for place, kind, text in (
        ("policy", "receipt", "The file under Policy is a receipt"),
        ("receipt", "policy", "The policy and the receipt are swapped"),
        ("policy", "policy", "The file under Receipt is a policy"),
    ):
        choose(verifier, {place: files[kind]})
        expect(verifier, "unchecked", text)
    verifier.find("#all input").send_keys("\n".join(map(str, files.values())))
    expect(verifier, "proved")
    choose(verifier, {"all": written(tmp_path / "other.policy", VECTOR.policy)})
    expect(verifier, "unchecked", "The new policy differs")


def test_the_verifier_shows_hostile_text_as_text_and_can_send_nothing(verifier: Browser, tmp_path: Path) -> None:
    markup = "<img src=x onerror=alert(1)>" + "W" * 200
    hostile = f"{markup}\u202e\u3164\ufe0f\n"
    claim = Claim(
        id=markup.encode(), author=hostile.encode(), payload=hostile.encode() * 99, headers={hostile: hostile}
    )
    choose(verifier, evidence(tmp_path, claim))
    expect(verifier, "proved")
    assert facts(verifier)["ID"] == markup
    assert set("\u202e\u3164\ufe0f").isdisjoint(verifier.value("document.body.innerText"))
    assert verifier.value("document.images.length") == 0
    verifier.emulate(width=360, height=700, scheme="dark")
    faults = verifier.accessibility_faults()
    width = verifier.value("document.documentElement.scrollWidth")
    verifier.emulate(width=1200, height=900)
    assert width == 360
    assert faults == []

    assert verifier.errors() == []
    attempt = """new Promise((resolve) => {
      document.addEventListener("securitypolicyviolation", (event) => resolve(event.effectiveDirective));
      fetch("http://127.0.0.1/").catch(() => {});
    })"""
    assert verifier.value(attempt) == "connect-src"
    assert "Content Security Policy" in "".join(verifier.errors())


def test_empty_lines_do_not_hide_that_a_payload_goes_on(verifier: Browser, tmp_path: Path) -> None:
    choose(verifier, evidence(tmp_path, Claim(payload=PAYLOAD + b"\n" * 60 + b"is cancelled")))
    verifier.wait_for(".proof-facts", "83 bytes in 61 lines")


def test_the_gateway_serves_the_verifier_without_a_token(browser: Browser, site: Site) -> None:
    browser.driver.get(f"{site.url}/verify.html")
    expect(browser, "waiting")
    assert browser.errors() == []


def test_records_of_all_kinds_are_verified(page: Browser, site: Site) -> None:
    headers = {"__proto__": "", "offset": "7", "@id": "other", "@timestamp": "\ufeff", "\U0001f600": '"\n'}
    payloads = (b"", b"\xff\0", '\ufeff{"offset":8}\r\n'.encode())
    offsets = [0, *(site.client.post(payload, headers=headers, write_concern="all").offset for payload in payloads)]
    encryption = Encryption(Fernet.generate_key().decode())
    with Client(site.cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S, encryption=encryption) as client:
        offsets.append(client.post("secret", write_concern="all").offset)
    wait_for_commit(site.cluster, offsets[-1])
    for offset in offsets:
        open_record(page, offset)
        expect(page, "proved")
        assert facts(page)["In the log"].endswith(f" at offset {offset}")
    page.wait_for(".proof-details", "its plaintext is not verified")


def test_record_that_differs_from_its_receipt_is_not_verified(page: Browser, site: Site) -> None:
    for true, false, reason in (
        (to_base64(PAYLOAD), to_base64(b"pay 900 EUR"), "payload does not match"),
        (to_base64(PAYLOAD), to_base64(b"pay 900 EUR").rstrip("="), "malformed record"),
        ('{"kind":"order"}', "{}", "headers do not match"),
        ("pay 100", "pay 900", '"text"'),
        ('"encrypted":false', '"encrypted":true', '"encrypted"'),
        ('"time":"2', '"time":"3', '"time"'),
        ('"epoch":', '"epoch":1', '"epoch"'),
        *((f'"{name}":"', f'"{name}":"x', f'"{name}"') for name in ("id", "author", "stream")),
        *((f'"{name}",["', f'"{name}",["x', f'"{name}"') for name in ("@id", "@author", "@stream", "@header.kind")),
        ('"kind",["order', '"kind",["refund', '"@header.kind"'),
        ('"fields":[', '"fields":[["@header.paid",["yes"]],', '"@header.paid"'),
    ):
        intercept(page, f"v1/records?from={site.offset}&", LIE, true, false)
        open_record(page, site.offset)
        expect(page, "refused", reason)

    intercept(page, "v1/receipts", f"real('v1/receipts?offset={site.offset + 1}')")
    open_record(page, site.offset)
    expect(page, "refused", '"offset"')
    intercept(page, "v1/records", f"real('v1/records?from={site.offset + 1}&limit=1&with_fields=true')")
    open_record(page, site.offset)
    page.wait_for("#record-state", "a different record")


def test_fields_that_differ_from_the_payload_are_not_verified(page: Browser, site: Site) -> None:
    payload = '{"amount":100,"path":["a","b"],"kind":"gift","time":"2026-01-01T00:00:00Z"}'
    offset = site.client.post(payload, headers={"kind": "order"}, write_concern="all").offset
    wait_for_commit(site.cluster, offset)
    open_record(page, offset)
    expect(page, "proved")
    page.wait_for("#record-fields div", "Happened2026-01-01 00:00:00 UTC (not verified)")
    for true, false, name in (
        ('["100"]', '["900"]', "amount"),
        ('["amount",["100"]],', "", "amount"),
        ('["a","b"]', '["b","a"]', "path"),
        ('["order","gift"]', '["order"]', "kind"),
        ('"fields":[', '"fields":[["paid",[]],', "paid"),
        ('["@unparsed",["false"]]', '["@unparsed",["true"]],["paid",["yes"]]', "paid"),
    ):
        intercept(page, f"v1/records?from={offset}&", LIE, true, false)
        open_record(page, offset)
        expect(page, "refused", f'"{name}"')


def test_extracted_label_cannot_exempt_a_verifiable_field(page: Browser, site: Site) -> None:
    payload = '{"amount":100,"message":"user=bo paid=yes"}'
    offset = site.client.post(payload, headers={"kind": "order"}, write_concern="all").offset
    wait_for_commit(site.cluster, offset)
    open_record(page, offset)
    expect(page, "proved", "The extracted fields are not verified.")
    assert page.texts("#record-fields dt bdi") == ["amount", "message", "kind"]
    assert page.texts("#record-extracted dt") == ["message.user", "message.paid"]
    start = '"extracted_names":['
    for true, false, name in (
        *((start, f'{start}"{name}",', name) for name in ("amount", "kind", "@header.kind", "@author")),
        (f"]],{start}", f'],["@unparsed",["true"]],["amount",["900"]]],{start}"amount",', "amount"),
        (f'{start}"message.user",', start, "message.user"),
    ):
        intercept(page, f"v1/records?from={offset}&", LIE, true, false)
        open_record(page, offset)
        expect(page, "refused", f'"{name}"')


def test_the_page_accepts_the_true_fields_of_any_payload(page: Browser, site: Site) -> None:
    script = """const { fromBase64 } = await import("./static/bytes.js");
        const { payloadFields } = await import("./static/payload-fields.js");
        const { requireSameClaims } = await import("./static/proof.js");
        return JSON.parse(arguments[0]).flatMap((record) => {
          try {
            requireSameClaims(record, payloadFields(fromBase64(record.payload)));
            return [];
          } catch (error) {
            return [`${error.message}: ${record.payload.slice(0, 400)}`];
          }
        });"""
    template = site.client.receipt(site.client.post("", headers={"a": "1"}).id).record
    serialize = record_format(None, with_fields=True)
    records = [json.loads("".join(serialize(template._replace(payload=payload)))) for payload in odd_payloads()]
    assert page.value(f"(async () => {{ {script} }})()", json.dumps(records)) == []


@pytest.mark.parametrize("is_row_first", [True, False])
def test_a_true_record_lends_no_proof_to_a_false_row(page: Browser, site: Site, is_row_first: bool) -> None:
    open_record(page, site.offset)
    expect(page, "proved")
    intercept(page, "v1/records", f"url.includes('newest_first') ? {LIE} : real()", "pay 100", "pay 900")
    if is_row_first:
        visit(page, q="@stream:shop")
        page.wait_for("#rows", "pay 900")
    visit(page, q="@stream:shop", record=site.offset)
    page.wait_for("#record-state", "NOT verified: this record differs from its row")
    assert page.texts(".proof-verdict") == []


def test_a_restore_closes_the_record_and_no_node_is_asked_to_wait_for_it(page: Browser, site: Site) -> None:
    shorter = """(await (await real()).text()).replace(/"commit_size":\\d+/g, '"commit_size":0')"""
    intercept(page, "v1/status", f"""new Response({shorter}.replace('"log_id":"', '$&new'))""")
    wait_until(page, "!document.getElementById('record').open")
    page.wait_for("#other-log", "The log was restored")
    visit(page, q="@id:none")
    wait = "import('./static/record.js').then((module) => Object.keys(module.minOffsetFor(BigInt(arguments[0]))))"
    assert page.value(wait, site.offset) == []


def test_a_policy_with_old_keys_refutes_no_true_record(page: Browser, site: Site, tmp_path: Path) -> None:
    policy = site.client.policy()
    old_key = make_verifier(parse_policy(policy).logs[0].name, KEYS[0].verifier.public_key)
    log_lines = re.findall(r"^log .*\n", policy, re.MULTILINE)
    with_old_master = policy.replace("".join(log_lines), f"log {old_key.line}\n")
    with_old_voters = "".join(log_lines) + POLICY.decode()
    for name, old_policy in (("master.policy", with_old_master), ("voters.policy", with_old_voters)):
        choose(page, {"proof": written(tmp_path / name, old_policy.encode())})
        page.wait_for(".proof-trust", name)
        expect(page, "unchecked", "is missing signatures that your policy requires")
    intercept(page, f"v1/records?from={site.offset}&", LIE, "pay 100", "pay 900")
    open_record(page, site.offset)
    expect(page, "refused", '"text"')


def test_the_reader_can_check_with_a_policy_of_their_own(page: Browser, site: Site, tmp_path: Path) -> None:
    policy = site.client.policy().encode()
    page.wait_for(".proof-trust", "cannot detect tampering by the gateway's operator")
    assert page.texts(".proof-fingerprint") == [sha256(policy).hexdigest()]
    page.driver.execute_script(HOLD_BACK)
    click(page, "Check again")
    wait_until(page, "window.isHeld")
    choose(page, {"proof": written(tmp_path / "other.policy", POLICY)})
    expect(page, "refused", "different logs")
    page.value("release()")  # the check with the gateway's policy finishes last and must be ignored
    wait_until(page, "running === 0")
    expect(page, "refused")
    assert page.texts(".proof-fingerprint") == [sha256(POLICY).hexdigest()]

    open_record(page, site.offset + 1)
    expect(page, "refused", "different logs")
    choose(page, {"proof": written(tmp_path / "kept.policy", policy)})
    expect(page, "proved", "Under your policy")
    click(page, "Use the gateway's policy")
    expect(page, "proved", "Under the gateway's policy")


def test_check_that_cannot_be_made_is_neither_proof_nor_rejection(page: Browser) -> None:
    headers = {"Content-Type": "application/problem+json"}
    for status, reason in ((403, "Your token is not allowed"), (410, "deleted this record"), (503, "a majority")):
        problem = "Response.json({ detail: 'why' }, arguments[1])"
        intercept(page, "v1/receipts", problem, {"status": status, "headers": headers})
        click(page, "Check again")
        expect(page, "unchecked", reason)
        assert page.texts(".proof-downloads :disabled") == ["Receipt", "Policy"]
    intercept(page, "v1/receipts", "real()")
    for lack, reason in (
        ("crypto.subtle.importKey = () => Promise.reject(new DOMException('', 'NotSupportedError'))", "Ed25519"),
        ("delete Crypto.prototype.subtle", "plain HTTP"),
    ):
        page.driver.execute_script(lack)
        click(page, "Check again")
        expect(page, "unchecked", reason)
        assert page.texts(".proof-downloads :disabled") == []


def test_search_result_is_downloaded_and_verified_offline(page: Browser, site: Site, tmp_path: Path) -> None:
    list(site.client.post_many(f"refund <b>{number}</b>" for number in range(120)))
    wait_for_commit(site.cluster, site.client.post("unrelated").offset)
    visit(page, q="refund")
    wait_for_total(page, 120)
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    activate(page, "Download evidence")
    page.wait_for("#download-state", "Saved records.evidence with 120 records.")
    file = tmp_path / "records.evidence"
    eventually_true(lambda: file.exists() and file.stat().st_size > 0, what="the download")

    page.driver.get(written(tmp_path / "verify.html", verifier_page().content).as_uri())
    choose(page, {"policy": written(tmp_path / "log.policy", site.client.policy().encode()), "receipt": file})
    page.wait_for(".proof-verdict[data-outcome=proved]", "120 records")
    page.wait_for(".proof-details", "The query is NOT verified")
    activate(page, "Next")
    assert page.texts("#rows pre") == [f"refund <b>{number}</b>" for number in range(100, 120)]
    assert page.accessibility_faults() == []

    choose(page, {"receipt": written(tmp_path / "forged", file.read_bytes().replace(b"<b>7<", b"<b>8<"))})
    expect(page, "refused", "Line 9: the payload does not match")
    assert not page.find("#records").is_displayed()


def test_download_accepts_hints_in_the_closing_line(page: Browser, site: Site, tmp_path: Path) -> None:
    wait_for_commit(site.cluster, site.client.post("belated").offset)
    visit(page, q="belated")
    wait_for_total(page, 1)
    # The gateway sends such a line only for an export that takes many seconds.
    intercept(page, "v1/evidence", LIE, '{"count":1}', '{"count":1,"hints":["stale"]}')
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    activate(page, "Download evidence")
    page.wait_for("#download-state", "Saved records.evidence with 1 record.")
    file = tmp_path / "records.evidence"
    eventually_true(lambda: file.exists() and b'"hints":["stale"]}' in file.read_bytes(), what="the download")


def test_erased_record_is_never_shown_as_verified(browser: Browser, tmp_path: Path) -> None:
    with (
        running_cluster(tmp_path / "cluster", nodes=1, settings=PATIENT) as cluster,  # an erasure cannot be reset
        running_gateway(tmp_path, cluster.client_env()) as gateway,
        Client(cluster.master.address, token=TOKEN, timeout_s=PATIENCE_S) as client,
    ):
        record = client.get(client.post(PAYLOAD).id)
        client.post("pay 5 EUR")
        erase_records(cluster, [record])
        policy = written(tmp_path / "log.policy", client.policy().encode())
        exported = written(tmp_path / "all.evidence", "".join(client.evidence()).encode())

        sign_in(browser, f"{gateway.url}/#tab=cluster")
        browser.wait_for("#erasures", "Erasures: 1.")
        visit(browser, q="pay")
        wait_for_total(browser, 1)
        browser.driver.execute_cdp_cmd(
            "Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)}
        )
        activate(browser, "Download evidence")
        downloaded = tmp_path / "records.evidence"
        eventually_true(lambda: downloaded.exists() and downloaded.stat().st_size > 0, what="the download")
        visit(browser, q="@erased:true")
        browser.wait_for("td .payload.remark", "erased")
        open_record(browser, record.offset)
        expect(browser, "partly", "marked as erased")
        assert browser.texts(".proof-downloads button:disabled") == ["Payload", "Headers"]
        for field, forged in (('"text":""', '"text":"hi"'), ('"payload":""', '"payload":"aGk="')):
            intercept(browser, f"v1/records?from={record.offset}&", LIE, field, forged)
            open_record(browser, record.offset)
            expect(browser, "refused", "differs from its receipt")
        browser.driver.get(written(tmp_path / "verify.html", verifier_page().content).as_uri())

    expect(browser, "waiting")
    choose(browser, {"policy": policy, "receipt": exported})
    browser.wait_for(".proof-verdict[data-outcome=partly]", "1 record verified. Content is absent")
    assert browser.texts("#rows .not-checked") == ["Marked as erased; NOT verified"]
    choose(browser, {"receipt": downloaded})
    browser.wait_for(".proof-verdict[data-outcome=proved]", "According to the exporter, matches may be missing.")
    browser.wait_for(".proof-details", "Exporter's hint, NOT verified: the range contains erased records")
    assert browser.accessibility_faults() == []
    assert browser.errors() == []


def test_evidence_is_exported_despite_hung_node_and_verifies_offline(page: Browser, site: Site, tmp_path: Path) -> None:
    """This test stops the cluster, so it comes last."""
    site.cluster.send_signal("node-3", signal.SIGSTOP)
    # A new record: for an older one, the master may repeat a checkpoint that node-3 has just signed.
    offset = site.client.post(PAYLOAD, headers={"kind": "order"}).offset
    # The responding node may not know yet that the record is committed.
    intercept(
        page, f"v1/records?from={offset}&", f"real(url.includes('min_offset') ? url : url + '&min_offset={offset}')"
    )
    open_record(page, offset)
    page.wait_for(".proof-facts", "2 of 3 nodes (node-1, node-2)")
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    files = {
        "receipt": tmp_path / f"record-{offset}.tlog-proof",
        "payload": tmp_path / f"record-{offset}.bin",
        "headers": tmp_path / f"record-{offset}.headers.json",
        "policy": tmp_path / "log.policy",
    }
    html = tmp_path / "verify.html"
    for label in ("Receipt", "Payload", "Headers", "Policy", "verify.html"):
        click(page, label)
    eventually_true(
        lambda: all(file.exists() and file.stat().st_size for file in (html, *files.values())), what="downloads"
    )
    assert html.read_bytes() == verifier_page().content
    site.cluster.kill()

    page.driver.get(html.as_uri())
    expect(page, "waiting")
    choose(page, files)
    expect(page, "proved")
    assert page.value("performance.getEntriesByType('resource')") == []
    options = (f"--policy={files['policy']}", f"--payload={files['payload']}", f"--headers-file={files['headers']}")
    [verified] = CommandLine({}).objects("verify-receipt", str(files["receipt"]), *options)
    assert verified["headers_checked"]
    shown = facts(page)
    assert shown["In the log"] == f"{verified['origin']} at offset {verified['offset']}"
    assert (shown["ID"], shown["Author"]) == (verified["id"], verified["author"])
