// Entry point for verify.html: read the user's files and show what they prove. All files are untrusted.

import { areEqual, fromUtf8, requireCryptography } from "./bytes.js";
import { MAX_TEXT_BYTES } from "./checkpoint.js";
import { isEvidence, verifyEvidence } from "./evidence.js";
import { Verdict, actionButton, fileChooser, fingerprintOf, quoted, readFile, utcText } from "./proof-view.js";
import { ENCRYPTION_HEADER, FIRST_LINE, verifyReceipt } from "./receipt.js";
import { $, countText, element, numberText, visible } from "./text.js";

const MAX_PAYLOAD_BYTES = 64 << 20;
const MAX_HEADERS_BYTES = 2 << 20; // enough for the largest headers, with each character escaped
const SHOWN_CHARS = 4096; // payload preview length; laying out 1 MiB takes seconds
const PAGE_ROWS = 100;
const LINE_OF_POLICY = /^quorum \S+\s*$/m;
const JSON_STRING = /"[^"\\]*(?:\\.[^"\\]*)*"/g;

/** The input slot for one of the four files. */
class Slot {
  file = null; // from readFile()
  #maxBytes;
  #name = element("p", "");
  #remove;

  constructor(kind, maxBytes) {
    this.kind = kind;
    this.#maxBytes = maxBytes;
    const [choose, input] = fileChooser("Choose…", (file) => {
      this.set(file);
      check();
    });
    this.#remove = actionButton("Remove", () => {
      choose.focus(); // this button disappears
      this.set(null);
      check();
    });
    choose.setAttribute("aria-label", `Choose the ${kind}`);
    this.#remove.setAttribute("aria-label", `Remove the ${kind}`);
    $(kind).append(this.#name, element("div", "proof-actions", this.#remove, choose, input));
    this.set(null);
  }

  set(file) {
    this.file = file && readFile(file, this.#maxBytes);
    this.#name.replaceChildren(file ? quoted(file.name) : "");
    this.#remove.hidden = !file;
    $(this.kind).classList.toggle("has-file", Boolean(file));
  }
}

const verdict = new Verdict();
const slots = {
  policy: new Slot("policy", MAX_TEXT_BYTES),
  receipt: new Slot("receipt", MAX_TEXT_BYTES),
  payload: new Slot("payload", MAX_PAYLOAD_BYTES),
  headers: new Slot("headers", MAX_HEADERS_BYTES),
};
let checking = new AbortController();

/** Clear the previous result immediately, await `prepare` (which may throw), then verify the files. */
async function check(prepare) {
  checking.abort();
  checking = new AbortController();
  const { signal } = checking;
  verdict.show("checking", "");
  $("fingerprint").replaceChildren();
  $("records").hidden = true;
  try {
    await prepare?.();
    await requireCryptography();
    const policy = await slots.policy.file?.bytes;
    const receipt = await slots.receipt.file?.bytes;
    const payload = await slots.payload.file?.bytes;
    const headers = await slots.headers.file?.bytes;
    requireRightPlaces(policy, receipt);
    const fingerprint = policy ? await fingerprintOf(policy) : [];
    signal.throwIfAborted();
    $("fingerprint").replaceChildren(...fingerprint);
    if (!policy || !receipt) {
      const missing = ["policy", "receipt"].filter((kind) => !slots[kind].file);
      verdict.show("waiting", `Choose a ${missing.join(" and a ")}.`);
      return;
    }
    if (isEvidence(receipt)) {
      if (payload || headers) throw new Error("an evidence file includes its payloads and headers; remove those files");
      await checkEvidence(slots.receipt.file.blob, policy, signal);
      return;
    }
    const verified = await verifyReceipt({ receipt, policy, payload, headers: headers && parseHeaders(headers) });
    signal.throwIfAborted();
    showVerified(verified);
  } catch (error) {
    if (!signal.aborted) verdict.showError(error);
  }
}

/** Verify an evidence file. Its records are shown only if the whole file passes. */
async function checkEvidence(file, policy, signal) {
  const records = [];
  const { query, hints, origin, count, erased } = await verifyEvidence(file, policy, (record) => {
    signal.throwIfAborted();
    records.push(record);
    if (records.length % 1000 === 0) verdict.show("checking", `${countText(records.length, "record")} so far.`);
  });
  signal.throwIfAborted();
  const limits = [
    element("p", "", element("strong", "not-checked", "The query is NOT verified: "), quoted(query.slice(0, SHOWN_CHARS))),
    ...hints.map(hintParagraph),
    element("p", "", "Deliberate omissions cannot be detected, so other records may also match the query."),
  ];
  if (hints.length === 0) {
    limits.push(element("p", "", "The file contains no hints about missing records, which does not prove that it is complete."));
  }
  if (records.length === 0) {
    verdict.show("unchecked", "The file contains no records, so it proves nothing.", ...limits);
    return;
  }
  const sentence = erased
    ? `${countText(count, "record")} verified. Content is absent and NOT verified for ${countText(erased, "record")} ` +
      "marked as erased. Anyone can mark an entry as erased, so ask for the erasure records."
    : `Under this policy, the log contains the ${countText(count, "record")} listed below.`;
  const warning = hints.length ? " According to the exporter, matches may be missing." : "";
  verdict.show(erased ? "partly" : "proved", sentence + warning, element("p", "", "Log: ", quoted(origin)), ...limits);
  showRecords(records, 0);
}

function hintParagraph({ code, text }) {
  const label = element("strong", "not-checked", "Exporter's hint, NOT verified: ");
  return element("p", "", label, `${text} (`, quoted(code), ").");
}

/** Show the page of the table that begins at index `start`. */
function showRecords(records, start) {
  const end = Math.min(start + PAGE_ROWS, records.length);
  $("rows").replaceChildren(...records.slice(start, end).map(recordRow));
  $("shown").textContent = `${numberText(start + 1)} to ${numberText(end)} of ${numberText(records.length)}`;
  $("previous").disabled = start === 0;
  $("previous").onclick = () => showRecords(records, start - PAGE_ROWS);
  $("next").disabled = end === records.length;
  $("next").onclick = () => showRecords(records, end);
  $("records").hidden = false;
}

function contentCells({ offset, headers, payload }) {
  if (payload === null) return [["absent"], [element("strong", "not-checked", "Marked as erased; NOT verified")]];
  const isEncrypted = Object.hasOwn(headers, ENCRYPTION_HEADER);
  const content = isEncrypted ? ["encrypted; only the ciphertext is verified"] : payloadFact(payload, `Payload ${offset}`);
  return [headersFact(headers), content];
}

function recordRow(record) {
  const { offset, time, author, id } = record;
  const cells = [[String(offset)], [utcText(time)], [quoted(author)], [quoted(id)], ...contentCells(record)];
  return element("tr", "", ...cells.map((parts) => element("td", "", ...parts)));
}

/** Throw Error if the policy looks like a receipt or vice versa. Either may be missing. */
function requireRightPlaces(policy, receipt) {
  const isPolicyWrong = kindByContent(policy) === "receipt";
  const isReceiptWrong = kindByContent(receipt) === "policy";
  if (isPolicyWrong && isReceiptWrong) throw new Error("the policy and the receipt are swapped; choose them again");
  if (isPolicyWrong) throw new Error("the file under Policy is a receipt; choose a file such as log.policy");
  if (isReceiptWrong) throw new Error("the file under Receipt is a policy; choose a file such as record-7.tlog-proof");
}

/** Return "receipt", "policy" or null. */
function kindByContent(bytes) {
  const text = new TextDecoder().decode(bytes);
  if (text.startsWith(FIRST_LINE) || isEvidence(bytes)) return "receipt";
  return LINE_OF_POLICY.test(text) ? "policy" : null;
}

/** Parse a JSON object with string values. Throws Error. */
function parseHeaders(bytes) {
  const invalid = new Error('the headers file must be UTF-8 JSON with unique keys, such as {"kind": "order"}');
  const text = fromUtf8(bytes)?.replace(/^\ufeff/, ""); // Notepad may add this byte order mark
  if (bytes.length > MAX_HEADERS_BYTES || !text?.trimStart().startsWith("{")) throw invalid;
  let headers;
  try {
    headers = JSON.parse(text);
  } catch {
    throw invalid;
  }
  const values = Object.values(headers);
  if (values.some((value) => typeof value !== "string")) throw invalid;
  // Reject duplicate keys: JSON.parse() keeps the last value, but someone reading the file may trust the first.
  if ([...text.matchAll(JSON_STRING)].length !== 2 * values.length) throw invalid;
  return headers;
}

function showVerified(verified) {
  const missing = ["payload", "headers"].filter((kind) => verified[kind] === null);
  const sentence = missing.length
    ? `Under this policy, the log contains a record with this ID. NOT checked: ${missing.join(" and ")}.`
    : "Under this policy, the log contains this record with exactly this payload and these headers.";
  const notChecked = () => [element("strong", "not-checked", "NOT checked."), " Choose the file."];
  verdict.showVerified(verified, sentence, {
    ID: [quoted(verified.id)],
    Author: [quoted(verified.author)],
    Arrived: [utcText(verified.time)],
    Headers: verified.headers === null ? notChecked() : headersFact(verified.headers),
    Payload: verified.payload === null ? notChecked() : payloadFact(verified.payload),
  });
}

function headersFact(headers) {
  // Quote keys and values so that one header cannot look like two.
  const inQuotes = (text) => quoted(JSON.stringify(text));
  const lines = Object.entries(headers).map(([key, value]) => element("div", "", inQuotes(key), ": ", inQuotes(value)));
  return lines.length ? lines : ["none"];
}

function payloadFact(payload, label = "Payload") {
  const size = countText(payload.length, "byte");
  const text = fromUtf8(payload);
  if (text === null) return [`${size}, binary`];
  if (text === "") return ["empty"];
  const content = element("pre", "", visible(text.slice(0, SHOWN_CHARS)));
  content.tabIndex = 0; // allow keyboard scrolling
  content.setAttribute("role", "region");
  content.setAttribute("aria-label", label);
  if (text.length > SHOWN_CHARS) return [`${size}, starting with:`, content];
  // Show the line count, because blank lines can push content out of view and some systems hide scroll bars.
  const lines = text.trimEnd().split("\n").length;
  return [lines > 1 ? `${size} in ${countText(lines, "line")}` : size, content];
}

/** Infer a file's kind from its name. Unrecognized files are treated as the payload. */
function kindOf({ name }) {
  if (name.endsWith(".tlog-proof") || name.endsWith(".evidence")) return "receipt";
  if (name.endsWith(".policy")) return "policy";
  if (/\.headers\b.*\.json$/.test(name)) return "headers"; // a second download may be record-7.headers (1).json
  return "payload";
}

/** Assign files to slots by name, unless a single file was dropped on a specific slot. Throws Error. */
async function takeFiles(files, targetKind) {
  if (files.length === 1 && targetKind) {
    slots[targetKind].set(files[0]);
    return;
  }
  const evidence = files.filter((file) => file.name !== "verify.html");
  const byKind = new Map(evidence.map((file) => [kindOf(file), file]));
  if (!evidence.length || byKind.size < evidence.length) {
    throw new Error("cannot identify the files by name; choose each file individually");
  }
  // A forger would supply a matching policy, which must not silently replace the one that the user trusts.
  const trusted = slots.policy.file;
  for (const [kind, file] of byKind) {
    if (kind !== "policy" || !trusted) slots[kind].set(file);
  }
  if (!trusted || !byKind.has("policy")) return;
  const offered = readFile(byKind.get("policy"), MAX_TEXT_BYTES);
  if (!areEqual(await offered.bytes, await trusted.bytes)) {
    throw new Error("the new policy differs from the one already selected; choose the policy you trust");
  }
}

document.addEventListener("dragover", (event) => {
  event.preventDefault(); // otherwise the browser would navigate to the file
  document.body.classList.add("is-dragging");
});
document.addEventListener("dragleave", () => document.body.classList.remove("is-dragging"));
document.addEventListener("drop", (event) => {
  event.preventDefault();
  document.body.classList.remove("is-dragging");
  const files = [...event.dataTransfer.files];
  check(() => takeFiles(files, event.target.closest("li")?.id));
});
$("all").append(...fileChooser("Choose all…", (...files) => check(() => takeFiles(files)), { multiple: true }));
$("result-title").after(...verdict.elements);
check();
