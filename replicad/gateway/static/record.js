// The record dialog, which shows a complete record and its proof. All record content is untrusted.

import { Problem, get } from "./api.js";
import { toUtf8 } from "./bytes.js";
import { entryOf } from "./cells.js";
import { lastCommitted } from "./cluster.js";
import { payloadFields } from "./payload-fields.js";
import { indented, kindOf, marked } from "./payload.js";
import { showProof } from "./proof.js";
import { filterButtons } from "./query.js";
import { isOwnField, isSystem } from "./sources.js";
import { currentState, goTo, orderOf, saveRecordTime, urlOf } from "./state.js";
import { columnButton, focusRow, tableEntries, tableMarks } from "./table.js";
import { $, countText, element, hexDump, oneLine, setText, visible, withVisibleEnds } from "./text.js";
import { timeText } from "./times.js";
import { keepingFocus, remark } from "./widgets.js";

// Laying out 1 MiB of text takes seconds, so payloads are shown incrementally and the field list is capped.
const FIRST_PART = 4096; // characters or bytes
const MAX_FIELDS = 200; // per section
const MAX_VALUES = 10; // per field
const VALUE_CHARS = 1000;
const EVENT_TIME_FIELDS = ["@event_time", "@undated", "@assumed_year", "@line_time"];

const dialog = $("record");
let loading = new AbortController();
let openOffset = "";
let linkedTime = ""; // the record's arrival time, if the link specifies one
let shown = null; // the record, once it is loaded
let seenEnd = 0n; // one past the highest offset opened so far

dialog.addEventListener("close", () => {
  if (dialog.open || !openOffset) return; // closed by a state change, not by the user
  if (currentState().live) $("scroller").focus({ preventScroll: true }); // a focused row would hold back new ones
  else focusRow(openOffset);
  goTo({ record: "" });
});
dialog.addEventListener("mousedown", ({ clientX }) => {
  if (clientX < dialog.getBoundingClientRect().left) dialog.close();
});
$("record-newer").addEventListener("click", () => step(-1));
$("record-older").addEventListener("click", () => step(1));
$("record-around").addEventListener("click", () => {
  const system = currentState().system || shown.stream === "replicad";
  goTo({ around: openOffset, around_time: shown.time, record: "", live: false, system });
});
$("record-proof").addEventListener("click", () => {
  $("proof").scrollIntoView();
  $("proof").focus();
});
$("record-link").addEventListener("click", copyLink);
// When a link is opened, the rows may load after the record.
new MutationObserver(() => {
  showSteps();
  compareWithRow();
}).observe($("rows"), { childList: true });

/** Return the parameter that makes a node wait for a record, unless it may not exist (as with a bad link). */
export function minOffsetFor(offset) {
  const exists = offset < lastCommitted() || offset < seenEnd || tableEntries().some((row) => offset <= row.offset);
  return exists ? { min_offset: offset } : {};
}

/** Reset the known log size. A restored log is shorter, so nodes would wait for records that no longer exist. */
export function forgetLog() {
  seenEnd = 0n;
}

/** Throw Problem if the link specifies an arrival time that does not match the record at its offset. */
export function requireLinkedRecord(record, time) {
  if (!time || record.time === time) return;
  const cause = "The log may have been restored from a backup, or the link may have been modified";
  throw new Problem(0, `the record at offset ${record.offset} does not match this link. ${cause}`);
}

/** Open, update or close the dialog to match the state. */
export function showOpenRecord(state) {
  const offset = state.tab ? "" : state.record;
  const isSameTime = state.record_time === linkedTime || state.record_time === shown?.time;
  if (offset !== openOffset || !isSameTime) {
    openOffset = offset;
    linkedTime = state.record_time;
    shown = null;
    loading.abort();
    if (offset) load(BigInt(offset));
  }
  if (!offset) {
    dialog.close();
  } else if (!dialog.open) {
    dialog.showModal();
    $("record-close").focus(); // in a frame, Chromium rejects `autofocus` and logs the URL, which can contain a token
  }
  if (shown) showFacts(shown);
  showSteps();
}

function showSteps() {
  // Unlike `disabled`, this lets a button keep the focus.
  $("record-newer").ariaDisabled = !neighbor(-1);
  $("record-older").ariaDisabled = !neighbor(1);
}

/** Return the entry that is `rows` rows older than the open record, if both are in the table. */
function neighbor(rows) {
  const index = tableEntries().findIndex((entry) => String(entry.offset) === openOffset);
  return index < 0 ? undefined : tableEntries()[orderOf(currentState()).oldestFirst ? index - rows : index + rows];
}

function step(rows) {
  const entry = neighbor(rows);
  if (entry) goTo({ record: String(entry.offset) }, { replace: true });
}

async function copyLink(event) {
  event.preventDefault();
  const { href } = $("record-link");
  try {
    await navigator.clipboard.writeText(href);
    setText($("record-state"), "Link copied.");
  } catch {
    setText($("record-state"), `Copy this link: ${href}`); // the Clipboard API requires HTTPS
  }
}

async function load(offset) {
  loading = new AbortController();
  const { signal } = loading;
  setText($("record-title"), `Record ${offset}`);
  setText($("record-state"), "Loading…");
  $("record-link").href = urlOf({ record: String(offset), record_time: linkedTime });
  $("record-body").hidden = true;
  $("record-around").disabled = true;
  try {
    const range = { from: offset, before: offset + 1n, ...minOffsetFor(offset) };
    const page = await get("v1/records", { ...range, limit: 1, include_system: true, with_fields: true }, signal);
    if (!page.records.length) throw new Problem(0, "it was not found on the node, or the token cannot read its stream");
    // Otherwise, another record's proof would appear under this offset's title.
    if (page.records[0].offset !== offset) throw new Problem(0, "the gateway returned a different record");
    requireLinkedRecord(page.records[0], linkedTime);
    if (offset >= seenEnd) seenEnd = offset + 1n;
    showRecord(page.records[0], signal);
  } catch (error) {
    if (!signal.aborted) setText($("record-state"), `Cannot read the record: ${visible(error.message)}.`);
  }
}

function showRecord(record, signal) {
  shown = record;
  saveRecordTime(record);
  $("record-link").href = urlOf({ record: openOffset, record_time: record.time });
  showFacts(record);
  const json = record.text ? indented(record.text) : null;
  const bytes = Uint8Array.from(atob(record.payload), (character) => character.charCodeAt(0));
  setText($("payload-kind"), `${json ? "JSON, pretty-printed" : kindOf(record)}, ${countText(bytes.length, "byte")}`);
  setText($("record-state"), record.encrypted ? "The payload is encrypted, and the gateway cannot decrypt it." : "");
  if (record.erased) setText($("record-state"), "The payload and headers of this record were erased.");
  showPayload(json ?? record.text, bytes, FIRST_PART);
  // The field list already shows the content of JSON payloads, so only other payloads go at the top.
  if (json) $("proof").after($("record-payload"));
  else $("record-facts").after($("record-payload"));
  $("record-around").disabled = false;
  $("record-body").hidden = false;
  showProof($("proof"), record, signal);
  compareWithRow();
}

/** Hide the record and its proof if it differs from its table row, which came from a separate response. */
function compareWithRow() {
  const row = shown && tableEntries().find((entry) => entry.offset === shown.offset);
  if (!row || contentOf(row) === contentOf(entryOf(shown))) return;
  loading.abort();
  $("record-body").hidden = true;
  const remedy = "Search again. If they still differ, a node or the gateway is returning incorrect data.";
  setText($("record-state"), `NOT verified: this record differs from its row in the table. ${remedy}`);
}

/** Serialize the parts of an entry that honest nodes agree on, excluding the config-dependent event time. */
function contentOf({ text, fields, extracted, kind, bytes, arrivalMs }) {
  const fixedFields = [...fields].filter(([name]) => !EVENT_TIME_FIELDS.includes(name));
  return JSON.stringify([text, fixedFields, [...extracted], kind, bytes, arrivalMs]);
}

/** Show the cluster's metadata, the sender's fields and the unverified extracted fields in separate sections. */
function showFacts(record) {
  const { fields, extracted, arrivalMs, eventMs } = entryOf(record);
  const { zone } = currentState();
  const time = (ms) => timeText(ms, zone) + (zone ? "" : " UTC");
  const facts = [
    plainLine("Arrived", `${time(arrivalMs)}, in epoch ${record.epoch}`),
    fieldLine("@author", fields, "Author"),
    fieldLine("@id", fields, "ID"),
    record.stream ? fieldLine("@stream", fields, "Stream") : "",
  ];
  // Each header also appears as an unprefixed field. List both only if the payload adds other values.
  const isOnlyHeader = (name) => fields.has(`@header.${name}`) && fields.get(name).length === 1;
  const isRepeated = (key) => !isOwnField(key) && isOnlyHeader(key);
  const headers = Object.keys(record.headers).filter((key) => !isRepeated(key)).map((key) => `@header.${key}`);
  const names = [...fields.keys()].filter((name) => !isOwnField(name));
  const lineOf = (name) => fieldLine(name, fields, name, isOnlyHeader(name));
  const claims = cappedLines([...headers, ...names.filter((name) => !extracted.has(name))], lineOf);
  const extractedLines = cappedLines(names.filter((name) => extracted.has(name)), lineOf);
  const timeCaveat = fields.has("@assumed_year") ? " (year assumed, not verified)" : " (not verified)";
  if (eventMs !== null) claims.unshift(plainLine("Happened", time(eventMs), remark(timeCaveat)));
  const mayLackFields = record.has_more_fields || fields.get("@unparsed")[0] === "true";
  if (mayLackFields) claims.push(plainLine("…", remark("the payload may have more fields")));
  if (hasReservedKey(record)) claims.push(plainLine("…", remark("see the payload for reserved keys like @id")));
  $("record-claims").hidden = !claims.length;
  $("record-extraction").hidden = !extractedLines.length;
  keepingFocus(dialog, () => {
    $("record-facts").replaceChildren(...facts);
    $("record-fields").replaceChildren(...claims);
    $("record-extracted").replaceChildren(...extractedLines);
  });
}

function cappedLines(names, lineOf) {
  const lines = names.slice(0, MAX_FIELDS).map(lineOf);
  const unlisted = names.length - MAX_FIELDS;
  return unlisted > 0 ? [...lines, plainLine("…", remark(countText(unlisted, "more field")))] : lines;
}

/** Return whether a payload key collides with a built-in field name. */
function hasReservedKey({ text }) {
  return [...payloadFields(toUtf8(text ?? "")).keys()].some(isOwnField);
}

function plainLine(title, ...content) {
  return element("div", "", element("dt", "", title), element("dd", "", element("span", "value", ...content)));
}

function fieldLine(name, fields, title, isHeader = false) {
  const values = fields.get(name);
  const label = element("bdi", "", oneLine(withVisibleEnds(title)));
  const term = element("dt", "", label, isHeader ? remark(" header") : "");
  const lines = values.slice(0, MAX_VALUES).map((value) => {
    const beginning = withVisibleEnds(value.slice(0, VALUE_CHARS));
    const parts = value ? marked(beginning, tableMarks().patternFor(name)) : [remark("empty")];
    const text = element("bdi", "value", ...parts, value.length > VALUE_CHARS ? remark(" (cut)") : "");
    return element("dd", "", text, ...filterButtons(name, value, isSystem(fields)), columnButton(name));
  });
  if (values.length > MAX_VALUES) {
    lines.push(element("dd", "", remark(countText(values.length - MAX_VALUES, "more value"))));
  }
  return element("div", "", term, ...lines);
}

function showPayload(text, bytes, length) {
  const isText = text !== undefined;
  $("payload").classList.toggle("binary", !isText);
  if (isText) $("payload").replaceChildren(...marked(text.slice(0, length), tableMarks().patternFor()));
  else $("payload").replaceChildren(hexDump(bytes.subarray(0, length), innerWidth < 720 ? 8 : 16));
  const isWhole = length >= (text ?? bytes).length;
  if (isWhole && document.activeElement === $("payload-more")) $("payload").focus();
  $("payload-more").hidden = isWhole;
  $("payload-more").onclick = () => showPayload(text, bytes, 16 * length);
}
