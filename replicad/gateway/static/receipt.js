// Receipts: the proof that one record is in a log (docs/understand/formats.md).
//
// The policy's keys have signed a checkpoint, which has the root of a Merkle tree. The receipt's hashes lead to that
// root from the record's leaf. The leaf has the record's id, author and time, and digests of its payload and headers.
//
// This must decide exactly as replicad/log/receipt.py does: tests/integration/web_ui/test_browser_verifier.py compares them.
// Numbers of 64 bits are BigInt. Sources: C2SP tlog-proof, and RFC 9162 for the tree.

import { areEqual, fromBase64, fromUtf8, joined, sha256, toBigInt, toHex, toUtf8 } from "./bytes.js";
import { Refusal, checkedText, malformed, parseCheckpoint, parseHash, parseNumber, splitOnce } from "./checkpoint.js";
import { MAX_TIME_S, parsePolicy, verifyCheckpoint } from "./policy.js";

export const ENCRYPTION_HEADER = "replicad:encrypted";
export const FIRST_LINE = "c2sp.org/tlog-proof@v1";

const LEAF_VERSIONS = [1, 2];
const SALT_BYTES = 16;
const MAX_HEADERS = 64;
const MAX_HEADER_KEY_BYTES = 255;
const MAX_HEADER_VALUE_BYTES = 4096;
const LEAF_PREFIX = [0x00];
const NODE_PREFIX = [0x01];

/**
 * Verify a receipt, and return what it proves. Throws Refusal or InvalidPolicy.
 *
 * `receipt`, `policy` and `payload` are bytes, and `headers` is an object with all headers of the record.
 * The last two are optional. The result has them only if they are proved, and null otherwise.
 */
export async function verifyReceipt({ receipt, policy, payload = null, headers = null }) {
  const trusted = await parsePolicy(policy);
  const { leaf, salt, index, hashes, checkpoint } = parseReceipt(receipt);
  const { cosigners, nodes } = await verifyCheckpoint(checkpoint, trusted);
  if (!(await isIncluded(leaf.bytes, index, hashes, checkpoint))) {
    throw new Refusal("inclusion", `the receipt does not show this record at offset ${index} of the signed log`);
  }
  if (leaf.offset !== index) {
    throw new Refusal("offset", `the record at offset ${index} claims the offset ${leaf.offset}`);
  }
  const hasSaltedHeaders = headers !== null && Object.keys(headers).length > 0 && leaf.version > 1;
  if (!salt.length && (payload !== null || hasSaltedHeaders)) {
    throw new Refusal("salt", "a bare receipt cannot prove payload or headers; get one that is not bare");
  }
  if (payload !== null) await checkPayload(leaf, salt, payload);
  if (headers !== null && !(await hasHeaders(leaf, salt, headers))) {
    throw new Refusal("headers", "these are not the headers of the record, or not all of them");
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

/** Return a BigInt of ms since 1970 as the gateway and the command line write it. */
export function isoTime(timeMs) {
  return timeMs / 1000n > MAX_TIME_S ? `${timeMs}ms` : new Date(Number(timeMs)).toISOString();
}

function parseReceipt(bytes) {
  const [head, note] = splitOnce(checkedText(bytes), "\n\n");
  const [first, extra, index, ...hashes] = head.split("\n");
  if (first !== FIRST_LINE || !extra?.startsWith("extra ") || !index?.startsWith("index ")) {
    throw malformed(`it must begin with the lines ${FIRST_LINE}, extra and index`);
  }
  const leafAndSalt = fromBase64(extra.slice("extra ".length));
  if (leafAndSalt === null) throw malformed("its line extra is not base64");
  const leaf = parseLeaf(leafAndSalt);
  const salt = leafAndSalt.subarray(leaf.bytes.length);
  // With a salt of any length, a forger could move the first bytes of the payload into it.
  if (![0, SALT_BYTES].includes(salt.length)) throw malformed(`its salt does not have ${SALT_BYTES} bytes`);
  return {
    leaf,
    salt,
    index: parseNumber(index.slice("index ".length), "index"),
    hashes: hashes.map(parseHash),
    checkpoint: parseCheckpoint(note),
  };
}

/** Parse the leaf with which these bytes begin. Throws Refusal. */
function parseLeaf(bytes) {
  let end = 0;
  function take(length) {
    end += length;
    if (end > bytes.length) throw malformed("its leaf is too short");
    return bytes.subarray(end - length, end);
  }
  const [version] = take(1);
  if (!LEAF_VERSIONS.includes(version)) throw malformed(`this verifier does not know leaves of version ${version}`);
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
  if (id === null || /\P{ASCII}/u.test(id)) throw malformed("the record's id is not ASCII");
  if (author === null) throw malformed("the record's author is not UTF-8");
  return { version, ...head, id, author, bytes: bytes.subarray(0, end) };
}

/** Return whether the hashes lead from the leaf at `index` to the root of a tree of this size. */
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

/** Return on which side each sibling is, along the path from a leaf up to the root. */
function siblingSides(index, size) {
  const sides = [];
  let position = index;
  for (let last = size - 1n; last > 0n; last /= 2n) {
    if (position % 2n === 1n) sides.push("left");
    else if (position < last) sides.push("right"); // otherwise it ends its level, and moves up without a sibling
    position /= 2n;
  }
  return sides;
}

async function checkPayload(leaf, salt, payload) {
  const wrong = (why) => new Refusal("payload", `this is not the payload of the record: ${why}`);
  if (payload.length !== leaf.payloadLength) throw wrong(`it does not have ${leaf.payloadLength} bytes`);
  if (!areEqual(await sha256(salt, payload), leaf.payloadDigest)) throw wrong("its content differs");
}

async function hasHeaders(leaf, salt, headers) {
  const encoded = encodeHeaders(headers);
  if (encoded === null) return false;
  const isSalted = encoded.length > 0 && leaf.version > 1;
  return areEqual(await sha256(isSalted ? salt : [], encoded), leaf.headersDigest);
}

/** Return the canonical encoding of headers; null if no record can have them. */
function encodeHeaders(headers) {
  // toUtf8() would turn a number or half a surrogate pair into the bytes of another text.
  const isText = (value) => typeof value === "string" && value.isWellFormed();
  const entries = Object.entries(headers);
  if (entries.length > MAX_HEADERS || !entries.flat().every(isText)) return null;
  const pairs = entries.map((entry) => entry.map(toUtf8));
  // By their bytes: JavaScript compares strings in UTF-16, which has another order.
  pairs.sort(([left], [right]) => (toHex(left) < toHex(right) ? -1 : 1));
  const parts = [];
  for (const [key, value] of pairs) {
    if (!key.length || key.length > MAX_HEADER_KEY_BYTES || value.length > MAX_HEADER_VALUE_BYTES) return null;
    parts.push([key.length], key, [value.length >> 8, value.length & 0xff], value);
  }
  return joined(...parts);
}
