// One record in full, with its proof. Everything in a record is untrusted.

import { Problem, get } from "./api.js";
import { toUtf8 } from "./bytes.js";
import { entryOf } from "./cells.js";
import { lastCommitted } from "./cluster.js";
import { payloadFields } from "./payload-fields.js";
import { indented, kindOf, marked } from "./payload.js";
import { showProof } from "./proof.js";
import { filterButtons } from "./query.js";
import { isOwnField, isSystem } from "./sources.js";
import { currentState, goTo, noteRecordTime, urlOf } from "./state.js";
import { columnButton, focusRow, tableEntries, tableMarks } from "./table.js";
import { $, countText, element, hexDump, oneLine, setText, visible, withVisibleEnds } from "./text.js";
import { timeText } from "./times.js";
import { keepingFocus, remark } from "./widgets.js";

// The layout of 1 MiB takes seconds. So a payload is shown in parts, and the list of fields has limits.
const FIRST_PART = 4096; // characters or bytes
const MAX_FIELDS = 200;
const MAX_VALUES = 10; // of a field
const VALUE_CHARS = 1000;

const dialog = $("record");
let loading = new AbortController();
let openOffset = "";
let linkedTime = ""; // when the record arrived, if its link says so
let shown = null; // the record, once it is loaded
let seenEnd = 0n; // the offset after the newest record that was open

dialog.addEventListener("close", () => {
  if (dialog.open || !openOffset) return; // the state has closed it, and not the reader
  focusRow(openOffset);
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
// After a link, the rows can come later than the record.
new MutationObserver(() => {
  showSteps();
  compareWithRow();
}).observe($("rows"), { childList: true });

/** Return the parameter that makes a node wait for a record; none if the log may not have it, as in a wrong link. */
export function minOffsetFor(offset) {
  const exists = offset < lastCommitted() || offset < seenEnd || offset <= tableEntries()[0]?.offset;
  return exists ? { min_offset: offset } : {};
}

/** Forget how long the log was. A restored one is shorter, and a node would wait in vain for its former records. */
export function forgetLog() {
  seenEnd = 0n;
}

/** Throw Problem if a link has a time of arrival, and the record at its offset has another one. */
export function requireLinkedRecord(record, time) {
  if (!time || record.time === time) return;
  const cause = "The log may have been restored from a backup, or the link was changed";
  throw new Problem(0, `offset ${record.offset} has another record than the one of this link. ${cause}`);
}

/** Follow the state: open, change or close the record. */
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
  if (!offset) dialog.close();
  else if (!dialog.open) dialog.showModal();
  if (shown) showFacts(shown);
  showSteps();
}

function showSteps() {
  // Unlike `disabled`, this lets a button keep the focus.
  $("record-newer").ariaDisabled = !neighbour(-1);
  $("record-older").ariaDisabled = !neighbour(1);
}

/** Return the entry that is so many rows below the open record, if the table has both. */
function neighbour(rows) {
  const index = tableEntries().findIndex((entry) => String(entry.offset) === openOffset);
  return index < 0 ? undefined : tableEntries()[index + rows];
}

function step(rows) {
  const entry = neighbour(rows);
  if (entry) goTo({ record: String(entry.offset) }, { replace: true });
}

async function copyLink(event) {
  event.preventDefault();
  const { href } = $("record-link");
  try {
    await navigator.clipboard.writeText(href);
    setText($("record-state"), "The link is copied.");
  } catch {
    setText($("record-state"), `Copy this link: ${href}`); // without HTTPS, a page has no clipboard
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
    if (!page.records.length) throw new Problem(0, "the node does not have it, or the token may not read its stream");
    // Its proof would appear under the title of this offset.
    if (page.records[0].offset !== offset) throw new Problem(0, "the gateway has sent another record");
    requireLinkedRecord(page.records[0], linkedTime);
    if (offset >= seenEnd) seenEnd = offset + 1n;
    showRecord(page.records[0], signal);
  } catch (error) {
    if (!signal.aborted) setText($("record-state"), `Cannot read the record: ${visible(error.message)}.`);
  }
}

function showRecord(record, signal) {
  shown = record;
  noteRecordTime(record);
  $("record-link").href = urlOf({ record: openOffset, record_time: record.time });
  showFacts(record);
  const json = record.text ? indented(record.text) : null;
  const bytes = Uint8Array.from(atob(record.payload), (character) => character.charCodeAt(0));
  setText($("payload-kind"), `${json ? "JSON, indented here" : kindOf(record)}, ${countText(bytes.length, "byte")}`);
  setText($("record-state"), record.encrypted ? "The writer has encrypted the payload; the gateway has no keys." : "");
  showPayload(json ?? record.text, bytes, FIRST_PART);
  // The fields already show what is in JSON. Any other payload is the first thing to read.
  if (json) $("proof").after($("record-payload"));
  else $("record-facts").after($("record-payload"));
  $("record-around").disabled = false;
  $("record-body").hidden = false;
  showProof($("proof"), record, signal);
  compareWithRow();
}

/** Withdraw the record and its proof if its row says something else. The row is from another answer. */
function compareWithRow() {
  const row = shown && tableEntries().find((entry) => entry.offset === shown.offset);
  if (!row || contentOf(row) === contentOf(entryOf(shown))) return;
  loading.abort();
  $("record-body").hidden = true;
  const remedy = "Search again. If they still differ, a node or the gateway gives false answers.";
  setText($("record-state"), `NOT proved: this record differs from its row in the table. ${remedy}`);
}

/** Return a text with all of an entry on which honest nodes agree. The time of an event depends on their settings. */
function contentOf({ text, fields, kind, bytes, arrivalMs }) {
  const fixedFields = [...fields].filter(([name]) => name !== "@event_time" && name !== "@undated");
  return JSON.stringify([text, fixedFields, kind, bytes, arrivalMs]);
}

/** Show what the node knows about a record apart from what its sender claims. */
function showFacts(record) {
  const { fields, arrivalMs, eventMs } = entryOf(record);
  const { zone } = currentState();
  const time = (ms) => timeText(ms, zone) + (zone ? "" : " UTC");
  const facts = [
    plainLine("Arrived", `${time(arrivalMs)}, in epoch ${record.epoch}`),
    fieldLine("@author", fields, "Author"),
    fieldLine("@id", fields, "Id"),
    record.stream ? fieldLine("@stream", fields, "Stream") : "",
  ];
  // A header is also a field without the prefix. It needs two lines only if the payload has other values.
  const isOnlyHeader = (name) => fields.has(`@header.${name}`) && fields.get(name).length === 1;
  const isRepeated = (key) => !isOwnField(key) && isOnlyHeader(key);
  const headers = Object.keys(record.headers).filter((key) => !isRepeated(key)).map((key) => `@header.${key}`);
  const names = [...headers, ...[...fields.keys()].filter((name) => !isOwnField(name))];
  const claims = names.slice(0, MAX_FIELDS).map((name) => fieldLine(name, fields, name, isOnlyHeader(name)));
  if (eventMs !== null) claims.unshift(plainLine("Happened", time(eventMs), remark(" (not proved)")));
  const unlisted = names.length - MAX_FIELDS;
  if (unlisted > 0) claims.push(plainLine("…", remark(countText(unlisted, "more field"))));
  if (fields.get("@unparsed")[0] === "true") claims.push(plainLine("…", remark("the payload may have more fields")));
  if (hasReservedKey(record)) claims.push(plainLine("…", remark("keys such as @id are no fields; see the payload")));
  $("record-claims").hidden = !claims.length;
  keepingFocus(dialog, () => {
    $("record-facts").replaceChildren(...facts);
    $("record-fields").replaceChildren(...claims);
  });
}

/** Return whether the payload has a key with the name of one of the node's own fields. */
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
