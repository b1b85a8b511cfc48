// Checkpoints: signed notes with the name (the origin), size and Merkle root of a log.
// This must accept exactly what replicad/log/checkpoint.py accepts. Sources: C2SP signed-note and tlog-checkpoint.

import { fromBase64, fromUtf8, hasByteOrderMark } from "./bytes.js";

export const MAX_TEXT_BYTES = 1 << 20; // of a receipt or a policy
export const KEY_ID_BYTES = 4;
const ASK_FOR_ORIGINAL = "editors and mail programs do that, so ask for the original in a ZIP file";
export const OTHER_ENCODING = `it was saved with a byte order mark; ${ASK_FOR_ORIGINAL}`;

const HASH_BYTES = 32;
const MAX_SIGNATURES = 100; // each known one costs a verification
const MAX_INT64 = 2n ** 63n - 1n;
// Not \s, which in JavaScript also matches a byte order mark.
const SIGNATURE_LINE = /^— ([^\p{White_Space}+]+) (\P{White_Space}+)$/u;
const CONTROL = /(?!\n)\p{Cc}/u;

/** A proof is wrong. `check` names the check that failed, as `replicad-cli verify-receipt` does. */
export class Refusal extends Error {
  constructor(check, message) {
    super(message);
    this.check = check;
  }
}

/** Return the Refusal of a receipt that cannot be parsed. */
export const malformed = (why) => new Refusal("format", `this is no receipt, or it was changed: ${why}`);

/** Return the parts of a text before and after the first separator. Without one, the second part is empty. */
export function splitOnce(text, separator) {
  const at = text.indexOf(separator);
  return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at + separator.length)];
}

/** Return the text of a receipt, which has no control characters except line feeds. Throws Refusal. */
export function checkedText(bytes) {
  if (bytes.length > MAX_TEXT_BYTES) throw malformed(`it has more than ${MAX_TEXT_BYTES} bytes`);
  if (hasByteOrderMark(bytes)) throw malformed(OTHER_ENCODING);
  const text = fromUtf8(bytes);
  if (text === null) throw malformed("it is not UTF-8");
  if (text.includes("\r\n")) throw malformed(`its line ends were changed to CR LF; ${ASK_FOR_ORIGINAL}`);
  if (CONTROL.test(text)) throw malformed("it has control characters");
  return text;
}

/** Return the BigInt of a decimal number without sign or leading zeros. Throws Refusal, which calls it `what`. */
export function parseNumber(text, what) {
  if (!/^(0|[1-9][0-9]{0,18})$/.test(text) || BigInt(text) > MAX_INT64) throw malformed(`its ${what} is not a number`);
  return BigInt(text);
}

/** Return the bytes of a hash in base64. Throws Refusal. */
export function parseHash(text) {
  const hash = fromBase64(text);
  if (hash?.length !== HASH_BYTES) throw malformed(`a hash is not ${HASH_BYTES} bytes in base64`);
  return hash;
}

/** Parse a note from checkedText(), without verifying it. `text` is the part that is signed. Throws Refusal. */
export function parseCheckpoint(note) {
  const [body, rest] = splitOnce(note, "\n\n");
  const [origin, size, root] = body.split("\n"); // further lines are signed too, but mean nothing here
  const signatures = rest.split("\n");
  const unfinishedLine = signatures.pop(); // empty if the note ends with a line feed, as it must
  if (!origin || root === undefined) throw malformed("its checkpoint lacks origin, size or root");
  if (unfinishedLine) throw malformed(`the end of its last line was removed; ${ASK_FOR_ORIGINAL}`);
  if (signatures.length < 1 || signatures.length > MAX_SIGNATURES) {
    throw malformed(`it must end with 1 to ${MAX_SIGNATURES} whole lines of signatures`);
  }
  return {
    origin,
    size: parseNumber(size, "size"),
    root: parseHash(root),
    signatures: signatures.map(parseSignature),
    text: `${body}\n`,
  };
}

function parseSignature(line) {
  const [, name, encoded] = SIGNATURE_LINE.exec(line) ?? [];
  const bytes = encoded && fromBase64(encoded);
  if (!bytes || bytes.length <= KEY_ID_BYTES) throw malformed("the line of a signature is invalid");
  return { name, keyId: bytes.subarray(0, KEY_ID_BYTES), value: bytes.subarray(KEY_ID_BYTES) };
}
