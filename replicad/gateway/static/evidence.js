// Verify evidence files. Must accept exactly the same files as replicad/wire/evidence.py, which explains the rules.

import { fromBase64, fromUtf8, joined, toUtf8 } from "./bytes.js";
import { VerificationError } from "./checkpoint.js";
import { parsePolicy, verifyCheckpoint } from "./policy.js";
import { ENCRYPTION_HEADER, ERASED_HEADER, sortedHeaders, verifyReceiptWith } from "./receipt.js";

const FORMAT = "replicad-evidence/1";
const MAX_TEXT_BYTES = 64 << 10;
const MAX_LINE_BYTES = 96 << 20;
const LINE_FEED = 0x0a;
const MAX_HINTS = 32;

const CODE = "[a-z0-9_]{1,40}";
const CODES = `\\["${CODE}"(?:,"${CODE}"){0,${MAX_HINTS - 1}}\\]`;
const HINTS_IN_QUERY = new RegExp(`, hints=(${CODES})$`);
const HINTS_IN_CLOSING_LINE = new RegExp(`,"hints":(${CODES})(?=\\}$)`);

const HINT_TEXTS = new Map([
  ["archive_ends", "the records come from an archive that ends within the range, so newer ones may be missing"],
  ["assumed_year", "some timestamps have no year, so one was assumed"],
  ["erased", "the range contains erased records, which might have matched"],
  ["field_in_envelope", "some records have a queried field inside an envelope, where the query does not look"],
  ["maybe_erased", "the range was not fully checked for erased records"],
  ["maybe_unsearchable", "the range was not fully checked for encrypted or unparsed records"],
  ["maybe_value_in_text", "the range was not fully checked for text lines with a queried value"],
  ["outside_streams", "the query may refer to records outside the searched streams"],
  ["records_deleted", "retention has deleted older records, which might have matched"],
  ["shipper_time", "some records are dated by their shipper, although their own timestamp differs"],
  ["stale", "the node was not in sync, so the newest records may be missing"],
  ["stream_limit", "the exporter's token limited the search to certain streams"],
  ["undated", "some records have no event time, so their arrival time was used"],
  ["undecided", "some records are too large to evaluate, so they were left out although they might match"],
  ["unknown_field", "a queried field was not found in recent records, so it may be misspelled"],
  ["unreadable_values", "some values of a queried field have the wrong type, so they could not match"],
  ["unsearchable", "the range contains encrypted or unparsed records, which could not be searched"],
  ["value_in_text", "some text lines contain a queried value, but not as a field, so they did not match"],
  ["wrong_type", "the recent values of a queried field have the wrong type, so they could not match"],
]);
const OTHER_HINT_TEXT = "the result may not be what the query suggests; see the hints in the search reference";

const malformed = (why) => new VerificationError("format", why);
const isObject = (value) => value instanceof Object && !Array.isArray(value);
const escaped = (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
const toJson = (value) => JSON.stringify(value).replace(/[^ -~]/g, escaped);

/** Recognize an evidence file by its first bytes, even if it was re-encoded, so that the error can say so. */
export function isEvidence(bytes) {
  return new TextDecoder().decode(bytes?.subarray(0, 128)).replaceAll("\0", "").includes('"replicad-evidence/');
}

/**
 * Verify a Blob and return its unverified `query` and `hints`, its `origin`, the `count` of verified records and the
 * number of `erased` entries, whose payload is null.
 * `onRecord` is called with each verifyReceipt() result. Throws VerificationError or InvalidPolicy.
 */
export async function verifyEvidence(file, policy, onRecord) {
  const evidence = new Evidence(await parsePolicy(policy));
  let number = 0;
  for await (const line of linesOf(file)) {
    number += 1;
    try {
      const record = await evidence.verifyLine(asciiLine(line), number === 1);
      if (record) onRecord(record);
    } catch (error) {
      if (!(error instanceof VerificationError)) throw error;
      throw new VerificationError(error.check, `line ${number}: ${error.message}`);
    }
  }
  if (!evidence.isComplete) {
    throw new VerificationError("count", "the closing count is missing: the export was interrupted; repeat it");
  }
  return evidence;
}

class Evidence {
  query = "";
  hints = []; // each has a `code` and a `text`
  origin = "";
  count = 0;
  erased = 0;
  isComplete = false;
  #policy;
  #firstOffset;
  #lastOffset;
  #accepted = null; // the latest checkpoint that passed; consecutive entries usually share one

  constructor(policy) {
    this.#policy = policy;
  }

  get entries() {
    return this.count + this.erased;
  }

  /** Return the verified record, or null for the first and last lines. */
  async verifyLine(line, isFirst) {
    if (this.isComplete && line === "") return null;
    if (this.isComplete) throw malformed("the file continues after its closing count");
    const fields = objectIn(line);
    if (isFirst) {
      if (fields.format !== FORMAT) throw malformed(`the format is not ${FORMAT}; a newer format needs a newer verifier`);
      const query = string(fields.query);
      if (line !== toJson({ format: FORMAT, query })) throw malformed("the header was modified or reformatted");
      this.query = this.#takeHints(HINTS_IN_QUERY, query);
      return null;
    }
    if ("count" in fields) {
      if (this.#takeHints(HINTS_IN_CLOSING_LINE, line) !== toJson({ count: this.entries })) {
        throw new VerificationError("count", `the closing count does not match the ${this.entries} entries`);
      }
      this.isComplete = true;
      return null;
    }
    if ("error" in fields) throw new VerificationError("count", "the export failed with the error on this line; repeat it");
    return this.#verifyEntry(line, fields);
  }

  /** Add any hint codes that the pattern finds to `hints`, and return the text without them. */
  #takeHints(pattern, text) {
    const match = pattern.exec(text);
    if (match === null) return text;
    const codes = new Set([...JSON.parse(match[1]), ...this.hints.map(({ code }) => code)]);
    this.hints = [...codes].sort().map((code) => ({ code, text: HINT_TEXTS.get(code) ?? OTHER_HINT_TEXT }));
    return text.replace(pattern, "");
  }

  async #verifyEntry(line, fields) {
    const receipt = toUtf8(string(fields.receipt));
    const content = "erased" in fields ? {} : contentIn(fields);
    const record = await verifyReceiptWith((checkpoint) => this.#cosigned(checkpoint), { receipt, ...content });
    if (line !== entryLine(record, fields)) {
      throw new VerificationError("record", `the entry for offset ${record.offset} was modified or reformatted`);
    }
    this.#add(record);
    return record;
  }

  async #cosigned(checkpoint) {
    if (this.#accepted?.note !== checkpoint.note) {
      this.#accepted = { note: checkpoint.note, cosigned: await verifyCheckpoint(checkpoint, this.#policy) };
    }
    return this.#accepted.cosigned;
  }

  #add({ origin, offset, payload }) {
    if (this.entries === 0) {
      this.origin = origin;
      this.#firstOffset = offset;
    } else if (origin !== this.origin) {
      throw new VerificationError("origin", "the record is from a different log than the earlier records");
    } else {
      const ascends = this.#firstOffset <= this.#lastOffset && this.#lastOffset < offset;
      const descends = this.#firstOffset >= this.#lastOffset && this.#lastOffset > offset;
      if (!ascends && !descends) {
        throw new VerificationError("order", `the record at offset ${offset} is duplicated or out of order`);
      }
    }
    this.#lastOffset = offset;
    if (payload === null) this.erased += 1;
    else this.count += 1;
  }
}

/** Return an entry's unverified payload and headers. */
function contentIn(fields) {
  const { headers } = fields;
  if (!isObject(headers)) throw malformed("the entry's headers are missing");
  Object.values(headers).forEach(string);
  const payload = "text" in fields ? toUtf8(string(fields.text)) : fromBase64(string(fields.payload));
  if (payload === null) throw malformed("the payload is not base64");
  return { payload, headers };
}

/** Return the only valid encoding of a verified record. */
function entryLine({ offset, time, id, author, headers, payload }, fields) {
  // Stringifying an object would move numeric header keys to the front, and does not support BigInt.
  const members = (pairs) => pairs.map(([key, value]) => `${toJson(key)}:${toJson(value)}`).join(",");
  const facts = members(Object.entries({ time, id, author }));
  if (payload === null || Object.hasOwn(headers, ERASED_HEADER)) {
    return `{"offset":${offset},${facts},"erased":true,"receipt":${toJson(fields.receipt)}}`;
  }
  const text = payload.length <= MAX_TEXT_BYTES && !Object.hasOwn(headers, ENCRYPTION_HEADER) ? fromUtf8(payload) : null;
  const content = text === null ? ["payload", fields.payload ?? ""] : ["text", text];
  const rest = members([content, ["receipt", fields.receipt]]);
  return `{"offset":${offset},${facts},"headers":{${members(sortedHeaders(headers))}},${rest}}`;
}

/** Yield the lines of a Blob as byte arrays, including their endings. Stops after an oversized line. */
async function* linesOf(file) {
  const reader = file.stream().getReader();
  let parts = [];
  let sizeBytes = 0;
  for (let read = await reader.read(); !read.done && sizeBytes <= MAX_LINE_BYTES; read = await reader.read()) {
    let chunk = read.value;
    for (let end = chunk.indexOf(LINE_FEED); end >= 0; end = chunk.indexOf(LINE_FEED)) {
      yield joined(...parts, chunk.subarray(0, end + 1));
      parts = [];
      sizeBytes = 0;
      chunk = chunk.subarray(end + 1);
    }
    parts.push(chunk);
    sizeBytes += chunk.length;
  }
  if (sizeBytes) yield joined(...parts);
}

function asciiLine(bytes) {
  if (bytes.length > MAX_LINE_BYTES) throw malformed("the line is too long");
  const text = fromUtf8(bytes);
  if (text?.length !== bytes.length) throw malformed("the line is not ASCII: it was re-encoded; request the original file");
  return text.replace(/\n$/, "").replace(/\r$/, "");
}

function objectIn(line) {
  let fields;
  try {
    fields = JSON.parse(line);
  } catch {
    fields = null;
  }
  if (!isObject(fields)) throw malformed("the line is not a JSON object: the file was modified or truncated");
  return fields;
}

function string(value) {
  if (typeof value !== "string" || !value.isWellFormed()) throw malformed("a field is missing or is not a valid string");
  return value;
}
