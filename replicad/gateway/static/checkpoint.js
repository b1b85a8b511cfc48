// Parse checkpoints: signed notes containing a log's origin, size and Merkle root.
// Must accept exactly the same input as replicad/log/checkpoint.py. See C2SP signed-note and tlog-checkpoint.

import { fromBase64, fromUtf8, hasByteOrderMark } from "./bytes.js";

export const MAX_TEXT_BYTES = 1 << 20; // maximum receipt or policy size
export const KEY_ID_BYTES = 4;
const ASK_FOR_ORIGINAL = "editors and email clients can cause this, so request the original in a ZIP file";
export const OTHER_ENCODING = `it was saved with a byte order mark; ${ASK_FOR_ORIGINAL}`;

const HASH_BYTES = 32;
const MAX_SIGNATURES = 100; // each signature from a known key has to be verified
const MAX_INT64 = 2n ** 63n - 1n;
// Not \s, which in JavaScript also matches a byte order mark.
const SIGNATURE_LINE = /^— ([^\p{White_Space}+]+) (\P{White_Space}+)$/u;
const CONTROL = /(?!\n)\p{Cc}/u;

/** A proof failed verification. `check` identifies the failed check, as in `replicad-cli verify-receipt`. */
export class VerificationError extends Error {
  constructor(check, message) {
    super(message);
    this.check = check;
  }
}

/** Return the error for a receipt that cannot be parsed. */
export const malformed = (why) => new VerificationError("format", `the file is not a receipt or was modified: ${why}`);

/** Split a string at the first separator. If there is none, the second part is empty. */
export function splitOnce(text, separator) {
  const at = text.indexOf(separator);
  return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at + separator.length)];
}

/** Decode a receipt, rejecting control characters other than line feeds. Throws VerificationError. */
export function checkedText(bytes) {
  if (bytes.length > MAX_TEXT_BYTES) throw malformed(`it is larger than ${MAX_TEXT_BYTES} bytes`);
  if (hasByteOrderMark(bytes)) throw malformed(OTHER_ENCODING);
  const text = fromUtf8(bytes);
  if (text === null) throw malformed("it is not UTF-8");
  if (text.includes("\r\n")) throw malformed(`it has CRLF line endings; ${ASK_FOR_ORIGINAL}`);
  if (CONTROL.test(text)) throw malformed("it contains control characters");
  return text;
}

/** Parse an unsigned decimal without leading zeros as a BigInt. Throws VerificationError, naming the field `what`. */
export function parseNumber(text, what) {
  if (!/^(0|[1-9][0-9]{0,18})$/.test(text) || BigInt(text) > MAX_INT64) throw malformed(`its ${what} is not a number`);
  return BigInt(text);
}

/** Decode a base64 hash. Throws VerificationError. */
export function parseHash(text) {
  const hash = fromBase64(text);
  if (hash?.length !== HASH_BYTES) throw malformed(`a hash is not ${HASH_BYTES} bytes in base64`);
  return hash;
}

/** Parse a note from checkedText() without verifying it. `text` is the signed part. Throws VerificationError. */
export function parseCheckpoint(note) {
  const [body, rest] = splitOnce(note, "\n\n");
  const [origin, size, root] = body.split("\n"); // any further lines are signed but ignored
  const signatures = rest.split("\n");
  const unfinishedLine = signatures.pop(); // empty if the note ends with a line feed, as it must
  if (!origin || root === undefined) throw malformed("its checkpoint is missing the origin, size or root");
  if (unfinishedLine) throw malformed(`its final newline is missing; ${ASK_FOR_ORIGINAL}`);
  if (signatures.length < 1 || signatures.length > MAX_SIGNATURES) {
    throw malformed(`it must end with 1 to ${MAX_SIGNATURES} complete signature lines`);
  }
  return {
    origin,
    size: parseNumber(size, "size"),
    root: parseHash(root),
    signatures: signatures.map(parseSignature),
    text: `${body}\n`,
    note,
  };
}

function parseSignature(line) {
  const [, name, encoded] = SIGNATURE_LINE.exec(line) ?? [];
  const bytes = encoded && fromBase64(encoded);
  if (!bytes || bytes.length <= KEY_ID_BYTES) throw malformed("a signature line is invalid");
  return { name, keyId: bytes.subarray(0, KEY_ID_BYTES), value: bytes.subarray(KEY_ID_BYTES) };
}
