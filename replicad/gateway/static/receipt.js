// Verify receipts, which prove that a record is in a log (docs/internals/formats.md).
//
// The policy's keys sign a checkpoint that contains a Merkle root. The receipt's inclusion proof links the record's
// leaf to that root, and the leaf contains the record's ID, author, timestamp, and payload and header digests.
//
// Results must match replicad/log/receipt.py exactly; see tests/integration/web_ui/test_browser_verifier.py. 64-bit
// integers are represented as BigInt. The formats are defined in C2SP tlog-proof and RFC 9162.

import { areEqual, fromBase64, fromUtf8, joined, sha256, toBigInt, toHex, toUtf8 } from "./bytes.js";
import {
  VerificationError, checkedText, malformed, parseCheckpoint, parseHash, parseNumber, splitOnce,
} from "./checkpoint.js";
import { MAX_TIME_S, parsePolicy, verifyCheckpoint } from "./policy.js";

export const ENCRYPTION_HEADER = "replicad:encrypted";
export const ERASED_HEADER = "replicad:erased";
export const FIRST_LINE = "c2sp.org/tlog-proof@v1";

const LEAF_VERSIONS = [1, 2];
const SALT_BYTES = 16;
const MAX_HEADERS = 64;
const MAX_HEADER_KEY_BYTES = 255;
const MAX_HEADER_VALUE_BYTES = 4096;
const LEAF_PREFIX = [0x00];
const NODE_PREFIX = [0x01];

/**
 * Verify a receipt, and return what it proves. Throws VerificationError or InvalidPolicy.
 *
 * `receipt`, `policy` and `payload` are byte arrays, and `headers` is an object containing all the record's headers.
 * `payload` and `headers` are optional, and are null in the result unless they were verified.
 */
export async function verifyReceipt({ receipt, policy, payload, headers }) {
  const trusted = await parsePolicy(policy);
  return verifyReceiptWith((checkpoint) => verifyCheckpoint(checkpoint, trusted), { receipt, payload, headers });
}

/** Like verifyReceipt(), but call `verifySignatures` in place of verifyCheckpoint(). */
export async function verifyReceiptWith(verifySignatures, { receipt, payload = null, headers = null }) {
  const { leaf, salt, index, hashes, checkpoint } = parseReceipt(receipt);
  const { cosigners, nodes } = await verifySignatures(checkpoint);
  if (!(await isIncluded(leaf.bytes, index, hashes, checkpoint))) {
    const message = `the inclusion proof for offset ${index} does not match the checkpoint`;
    throw new VerificationError("inclusion", message);
  }
  if (leaf.offset !== index) {
    throw new VerificationError("offset", `the record at offset ${index} claims to be at offset ${leaf.offset}`);
  }
  const hasSaltedHeaders = headers !== null && Object.keys(headers).length > 0 && leaf.version > 1;
  if (!salt.length && (payload !== null || hasSaltedHeaders)) {
    throw new VerificationError("salt", "a bare receipt cannot prove the payload or headers; request a full receipt");
  }
  if (payload !== null) await checkPayload(leaf, salt, payload);
  if (headers !== null && !(await hasHeaders(leaf, salt, headers))) {
    throw new VerificationError("headers", "the headers do not match the record or are incomplete");
  }
  const hasNoHeaders = await hasHeaders(leaf, salt, {});
  return {
    origin: checkpoint.origin,
    size: checkpoint.size,
    cosigners,
    nodes,
    offset: leaf.offset,
    epoch: leaf.epoch,
    id: leaf.id,
    author: leaf.author,
    time: isoTime(leaf.timeMs),
    payload,
    headers: hasNoHeaders ? {} : headers,
  };
}

/** Format a Unix time in milliseconds (a BigInt) in the same way as the gateway and the CLI. */
export function isoTime(timeMs) {
  return timeMs / 1000n > MAX_TIME_S ? `${timeMs}ms` : new Date(Number(timeMs)).toISOString();
}

function parseReceipt(bytes) {
  const [head, note] = splitOnce(checkedText(bytes), "\n\n");
  const [first, extra, index, ...hashes] = head.split("\n");
  if (first !== FIRST_LINE || !extra?.startsWith("extra ") || !index?.startsWith("index ")) {
    throw malformed(`it must start with the lines ${FIRST_LINE}, extra and index`);
  }
  const leafAndSalt = fromBase64(extra.slice("extra ".length));
  if (leafAndSalt === null) throw malformed('its "extra" line is not base64');
  const leaf = parseLeaf(leafAndSalt);
  const salt = leafAndSalt.subarray(leaf.bytes.length);
  // A variable-length salt would let a forger move the payload's leading bytes into the salt.
  if (![0, SALT_BYTES].includes(salt.length)) throw malformed(`its salt is not ${SALT_BYTES} bytes long`);
  return {
    leaf,
    salt,
    index: parseNumber(index.slice("index ".length), "index"),
    hashes: hashes.map(parseHash),
    checkpoint: parseCheckpoint(note),
  };
}

/** Parse the leaf at the start of `bytes`. Throws VerificationError. */
function parseLeaf(bytes) {
  let end = 0;
  function take(length) {
    end += length;
    if (end > bytes.length) throw malformed("its leaf is too short");
    return bytes.subarray(end - length, end);
  }
  const [version] = take(1);
  if (!LEAF_VERSIONS.includes(version)) throw malformed(`this verifier does not support leaf version ${version}`);
  const head = {
    epoch: toBigInt(take(8)),
    offset: toBigInt(take(8)),
    timeMs: toBigInt(take(8)),
    payloadLength: Number(toBigInt(take(4))),
    payloadDigest: take(32),
    headersDigest: take(32),
  };
  const [idLength, authorLength] = take(2);
  const id = fromUtf8(take(idLength));
  const author = fromUtf8(take(authorLength));
  if (id === null || /\P{ASCII}/u.test(id)) throw malformed("the record's ID is not ASCII");
  if (author === null) throw malformed("the record's author is not UTF-8");
  return { version, ...head, id, author, bytes: bytes.subarray(0, end) };
}

/** Return whether the inclusion proof links the leaf at `index` to the checkpoint's root. */
async function isIncluded(leaf, index, hashes, { size, root }) {
  const sides = siblingSides(index, size);
  if (index >= size || hashes.length !== sides.length) return false;
  let node = await sha256(LEAF_PREFIX, leaf);
  for (const [step, sibling] of hashes.entries()) {
    const children = sides[step] === "left" ? [sibling, node] : [node, sibling];
    node = await sha256(NODE_PREFIX, ...children);
  }
  return areEqual(node, root);
}

/** Return "left" or "right" for each sibling on the path from a leaf to the root. */
function siblingSides(index, size) {
  const sides = [];
  let position = index;
  for (let last = size - 1n; last > 0n; last /= 2n) {
    if (position % 2n === 1n) sides.push("left");
    else if (position < last) sides.push("right"); // otherwise the node is last in its level and has no sibling
    position /= 2n;
  }
  return sides;
}

async function checkPayload(leaf, salt, payload) {
  const wrong = (why) => new VerificationError("payload", `the payload does not match the record: ${why}`);
  if (payload.length !== leaf.payloadLength) throw wrong(`expected ${leaf.payloadLength} bytes`);
  if (!areEqual(await sha256(salt, payload), leaf.payloadDigest)) throw wrong("its content differs");
}

async function hasHeaders(leaf, salt, headers) {
  const encoded = encodeHeaders(headers);
  if (encoded === null) return false;
  const isSalted = encoded.length > 0 && leaf.version > 1;
  return areEqual(await sha256(isSalted ? salt : [], encoded), leaf.headersDigest);
}

/** Return the canonical header encoding, or null if the headers are not valid for a record. */
function encodeHeaders(headers) {
  // toUtf8() would coerce a number or lone surrogate to the encoding of a different string.
  const isText = (value) => typeof value === "string" && value.isWellFormed();
  const entries = Object.entries(headers);
  if (entries.length > MAX_HEADERS || !entries.flat().every(isText)) return null;
  const pairs = sortedHeaders(headers).map((entry) => entry.map(toUtf8));
  const parts = [];
  for (const [key, value] of pairs) {
    if (!key.length || key.length > MAX_HEADER_KEY_BYTES || value.length > MAX_HEADER_VALUE_BYTES) return null;
    parts.push([key.length], key, [value.length >> 8, value.length & 0xff], value);
  }
  return joined(...parts);
}

/** Return the [key, value] pairs, sorted by UTF-8 bytes. JavaScript's UTF-16 string order is different. */
export function sortedHeaders(headers) {
  return Object.entries(headers).sort(([left], [right]) => (toHex(toUtf8(left)) < toHex(toUtf8(right)) ? -1 : 1));
}
