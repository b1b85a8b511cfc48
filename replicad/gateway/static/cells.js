// Render table cells. All record content is untrusted.

import { excerpt, kindOf } from "./payload.js";
import { isOwnField, isSystem, messageField, summaryFields } from "./sources.js";
import { countText, element, withVisibleSpaces } from "./text.js";
import { timeText } from "./times.js";
import { remark, shortLine } from "./widgets.js";

const SUMMARY_CHARS = 300;

/** Convert a record to a table entry. `eventMs` is null if the record has no event time. */
export function entryOf(record) {
  const { offset, text, payload } = record;
  const fields = new Map(record.fields);
  const isDated = fields.get("@undated")?.[0] === "false";
  const padding = payload.slice(-2).split("=").length - 1; // base64 padding
  return {
    offset,
    text,
    fields,
    extracted: new Set(record.extracted_names),
    kind: kindOf(record),
    isUndecided: Boolean(record.undecided),
    bytes: (payload.length / 4) * 3 - padding,
    arrivalMs: Date.parse(record.time),
    eventMs: isDated ? Date.parse(fields.get("@event_time")[0]) : null,
  };
}

/** Render an entry's timestamp cell. */
export function timeCell({ arrivalMs, eventMs }, { clock, zone }) {
  const ms = clock === "event" ? eventMs : arrivalMs;
  if (ms !== null) return element("td", "time", timeText(ms, zone));
  const cell = element("td", "time remark", `${timeText(arrivalMs, zone, { withMs: false })}*`);
  cell.title = "Arrival time, shown because this event has no timestamp";
  return cell;
}

/** Render a field as strings and elements. As in CSV, an object expands to its nested fields. */
export function fieldParts({ fields, extracted }, name, marks) {
  const inside = isOwnField(name) ? [] : [...fields.keys()].filter((other) => other.startsWith(`${name}.`));
  const parts = fields.has(name) ? valueParts(fields, name, marks) : [];
  if (parts.length && inside.every((other) => extracted.has(other))) return parts; // they only repeat the message
  return [...parts, ...pairParts(fields, inside, marks)];
}

/** Render the content not shown in `columns`: the message, then matching fields, then other fields. */
export function summaryParts(entry, columns, marks) {
  if (entry.kind === "erased") return [element("span", "payload remark", "erased")];
  const showsPayload = isBestShownAsText(entry);
  const fields = new Map([...entry.fields].filter(([name]) => !showsPayload || !entry.extracted.has(name)));
  const names = [...fields.keys()].filter((name) => !isOwnField(name));
  const message = messageField(fields);
  const matching = names.filter((name) => marks.isIn(name, fields.get(name).join(", ")));
  const others = [...new Set([...matching, ...summaryFields(fields)])];
  const pairs = pairParts(fields, others.filter((name) => name !== message && !columns.includes(name)), marks);
  const lead = message && !columns.includes(message) ? valueParts(fields, message, marks) : [];
  return showsPayload ? [payloadPart(entry, marks), " ", ...lead, ...pairs] : [...lead, ...pairs];
}

/** Return whether the payload has no fields, or is a line whose fields may cover only part of its text. */
function isBestShownAsText({ fields, extracted }) {
  const names = [...fields.keys()].filter((name) => !isOwnField(name) && !fields.has(`@header.${name}`));
  if (!names.every((name) => extracted.has(name))) return false;
  const isPartial = fields.get("@unparsed")?.[0] === "true" && !extracted.has("message");
  return !names.length || isPartial || fields.get("@format")?.[0] === "logfmt";
}

function payloadPart({ text, kind, bytes, fields }, marks) {
  if (kind === "text" && text) return element("bdi", "payload", ...excerpt(text, marks.patternFor()));
  const empty = isSystem(fields) ? shortLine(fields.get("@id")[0]) : "empty";
  return element("span", "payload remark", bytes ? `${kind}, ${countText(bytes, "byte")}` : empty);
}

function valueParts(fields, name, marks) {
  const isProse = name === messageField(fields);
  const text = fields.get(name).map((value) => (isProse ? value : withVisibleSpaces(value))).join(", ");
  return [text ? element("bdi", "", ...excerpt(text, marks.patternFor(name))) : remark("empty")];
}

function pairParts(fields, names, marks) {
  const parts = [];
  let chars = 0;
  for (const name of names) {
    if (chars > SUMMARY_CHARS) return [...parts, " …"];
    const label = element("bdi", "name", `${shortLine(name)}:`);
    const pair = element("span", "pair", " ", label, " ", ...valueParts(fields, name, marks));
    parts.push(pair);
    chars += pair.textContent.length;
  }
  return parts;
}
