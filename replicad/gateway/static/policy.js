// A policy lists the keys that a verifier trusts and the cosignatures that it requires. There are four line types:
//
//   log KEY                  a key that may sign checkpoints on behalf of the log
//   witness NAME KEY         a key that may cosign; satisfied by a valid cosignature
//   group NAME K NAME...     satisfied if K of the listed witnesses or groups are; K may be "any" or "all"
//   quorum NAME              the witness or group that must be satisfied, or "none"
//
// Must accept exactly the same input as replicad/log/policy.py. See C2SP tlog-policy and tlog-cosignature.

import { areEqual, fromBase64, hasByteOrderMark, isSigned, sha256, toBigInt, toHex, toUtf8 } from "./bytes.js";
import { KEY_ID_BYTES, MAX_TEXT_BYTES, OTHER_ENCODING, VerificationError, splitOnce } from "./checkpoint.js";

export const MAX_TIME_S = 253_402_300_799n; // the end of the year 9999

const NO_QUORUM = "none";
const MAX_LINES = 1000; // maximum number of key and group lines
const MAX_KEY_CHARS = 512;
const KEY_BYTES = 32;
const LOG_KEY_TYPE = 0x01;
const WITNESS_KEY_TYPE = 0x04;
const TIME_BYTES = 8; // timestamp prefix of a cosignature
const FIELD_PRIME = 2n ** 255n - 19n;
const WORD = /[^\p{White_Space}\x1c-\x1f]+/gu; // splits like Python's str.split()
const PRINTABLE = /^[^\p{C}\p{Z}]+$/u;

/** The policy is unusable, which implies nothing about the receipt's validity. */
export class InvalidPolicy extends Error {}

/** Signatures that the policy requires are missing, as opposed to invalid. */
export class MissingSignatures extends VerificationError {}

/** Parse a policy. Throws InvalidPolicy, which never quotes the input in case it is a private key. */
export async function parsePolicy(bytes) {
  if (bytes.length > MAX_TEXT_BYTES) throw new InvalidPolicy(`the policy is larger than ${MAX_TEXT_BYTES} bytes`);
  if (hasByteOrderMark(bytes)) throw new InvalidPolicy(`the policy is invalid: ${OTHER_ENCODING}`);
  const lines = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes).split("\n");
  const policy = { logs: [], witnesses: new Map(), groups: new Map(), members: new Set(), quorum: "" };
  for (const [index, line] of lines.entries()) {
    const words = line.match(WORD);
    if (!words || words[0].startsWith("#")) continue;
    try {
      await addLine(policy, words);
    } catch (error) {
      if (!(error instanceof InvalidPolicy)) throw error;
      throw new InvalidPolicy(`line ${index + 1} of the policy is invalid: ${error.message}`);
    }
  }
  if (!policy.logs.length || !policy.quorum) throw new InvalidPolicy("the policy has no log or quorum line");
  return policy;
}

async function addLine(policy, [kind, ...words]) {
  const { logs, witnesses, groups } = policy;
  if (logs.length + witnesses.size + groups.size >= MAX_LINES) {
    throw new InvalidPolicy(`at most ${MAX_LINES} keys and groups are allowed`);
  }
  // The format allows a URL after a key.
  if (kind === "log" && [1, 2].includes(words.length)) {
    const [key] = words;
    logs.push(await parseKey(key, LOG_KEY_TYPE, logs));
  } else if (kind === "witness" && [2, 3].includes(words.length)) {
    const [name, key] = words;
    requireUnused(policy, name);
    witnesses.set(name, await parseKey(key, WITNESS_KEY_TYPE, [...witnesses.values()]));
  } else if (kind === "group" && words.length >= 3) {
    addGroup(policy, words);
  } else if (kind === "quorum" && words.length === 1 && !policy.quorum) {
    const [name] = words;
    if (name !== NO_QUORUM) requireDefined(policy, name);
    policy.quorum = name;
  } else {
    throw new InvalidPolicy("expected a log, witness or group line, or a single quorum line");
  }
}

function addGroup(policy, [name, count, ...members]) {
  requireUnused(policy, name);
  for (const member of members) {
    requireDefined(policy, member); // so groups cannot form a cycle
    // A member that occurred twice would let one cosignature count twice.
    if (policy.members.has(member)) throw new InvalidPolicy("a name may be listed as a group member only once");
    policy.members.add(member);
  }
  let needed = 0;
  if (count === "any") needed = 1;
  if (count === "all") needed = members.length;
  if (/^[0-9]{1,4}$/.test(count)) needed = Number(count);
  if (needed < 1 || needed > members.length) {
    throw new InvalidPolicy(`a group must require any, all, or 1 to ${members.length} of its members`);
  }
  policy.groups.set(name, { needed, members });
}

const isDefined = (policy, name) => policy.witnesses.has(name) || policy.groups.has(name);

function requireUnused(policy, name) {
  if (name === NO_QUORUM || isDefined(policy, name)) throw new InvalidPolicy("the name is already defined");
}

function requireDefined(policy, name) {
  if (!isDefined(policy, name)) throw new InvalidPolicy("a name is used before it is defined");
}

/** Parse NAME+ID+BASE64(type || key), rejecting a key that appears in `others` under any name. */
async function parseKey(word, type, others) {
  const [name, rest] = splitOnce(word, "+");
  const [statedId, encoded] = splitOnce(rest, "+");
  const typedKey = fromBase64(encoded);
  if ([...word].length > MAX_KEY_CHARS || !PRINTABLE.test(name) || typedKey?.length !== 1 + KEY_BYTES) {
    throw new InvalidPolicy("a public key must have the form NAME+HHHHHHHH+BASE64");
  }
  if (typedKey[0] !== type) throw new InvalidPolicy("the key has the wrong type");
  const hash = await sha256(toUtf8(`${name}\n`), typedKey);
  const keyId = hash.subarray(0, KEY_ID_BYTES);
  if (toHex(keyId) !== statedId) throw new InvalidPolicy("a character of the key is missing or wrong");
  const publicKey = typedKey.subarray(1);
  if (hasSmallOrder(publicKey)) throw new InvalidPolicy("the key is weak: anyone can forge its signatures");
  if (others.some((other) => areEqual(other.publicKey, publicKey))) {
    throw new InvalidPolicy("the same public key appears on an earlier line");
  }
  return { name, keyId, publicKey };
}

/** Return whether a key is a point of order 1, 2, 4 or 8. replicad/log/public_key.py derives the formula. */
function hasSmallOrder(publicKey) {
  const y = toBigInt(publicKey.toReversed()) % 2n ** 255n;
  const zeroForOrder8 = 121665n * y ** 4n - 121666n * (2n * y ** 2n - 1n);
  return (y * (y ** 2n - 1n) * zeroForOrder8) % FIELD_PRIME === 0n;
}

/**
 * Verify a checkpoint's signatures. Unknown keys are ignored, but an invalid signature from a known key is an error.
 * Return `cosigners`, a Map from node name to Unix time in seconds, and `nodes`, the number of nodes in the policy.
 * Throws VerificationError.
 */
export async function verifyCheckpoint(checkpoint, policy) {
  await checkLogSignature(checkpoint, policy);
  const met = new Set();
  const cosigners = new Map();
  for (const [name, key] of policy.witnesses) {
    for (const cosignature of signaturesBy(key, checkpoint)) {
      cosigners.set(nodeOf(key), await verifiedTime(checkpoint, key, cosignature));
      met.add(name);
    }
  }
  for (const [name, { needed, members }] of policy.groups) {
    if (members.filter((member) => met.has(member)).length >= needed) met.add(name);
  }
  if (policy.quorum !== NO_QUORUM && !met.has(policy.quorum)) {
    const names = [...cosigners.keys()].join(", ") || "none";
    const remedy = "use the policy that was in effect when the receipt was issued, or a receipt signed by more nodes";
    throw new MissingSignatures("quorum", `too few of the policy's nodes have signed (found: ${names}); ${remedy}`);
  }
  const nodes = new Set([...policy.witnesses.values()].map(nodeOf));
  return { cosigners, nodes: nodes.size };
}

async function checkLogSignature(checkpoint, policy) {
  const keys = policy.logs.filter((key) => key.name === checkpoint.origin);
  if (!keys.length) {
    const message = "the receipt and policy are for different logs; a restore starts a new log";
    throw new VerificationError("origin", message);
  }
  if (!keys.some((key) => signaturesBy(key, checkpoint).length > 0)) {
    const remedy = "if keys have changed, use the policy that was in effect when the receipt was issued";
    throw new MissingSignatures("signature", `the receipt is not signed by any key in the policy; ${remedy}`);
  }
  for (const key of keys) {
    for (const signature of signaturesBy(key, checkpoint)) {
      const isValid = await isSigned(checkpoint.text, { publicKey: key.publicKey, signature });
      if (!isValid) throw new VerificationError("signature", "invalid log signature: the receipt was modified");
    }
  }
}

/** Verify a cosignature and return its timestamp. Throws VerificationError. */
async function verifiedTime(checkpoint, { name, publicKey }, cosignature) {
  const timeS = toBigInt(cosignature.subarray(0, TIME_BYTES));
  const signature = cosignature.subarray(TIME_BYTES);
  const isValid = await isSigned(`cosignature/v1\ntime ${timeS}\n${checkpoint.text}`, { publicKey, signature });
  if (!isValid || timeS > MAX_TIME_S) {
    throw new VerificationError("cosignature", `invalid cosignature from ${name}: the receipt was modified`);
  }
  return timeS;
}

/** Return the signatures attributed to this key, without verifying them. */
function signaturesBy(key, checkpoint) {
  const lines = checkpoint.signatures.filter(({ name, keyId }) => name === key.name && areEqual(keyId, key.keyId));
  return lines.map((line) => line.value);
}

/** Return NODE for a key named replicad/CLUSTER/NODE, or the full key name for other witnesses. */
function nodeOf({ name }) {
  return name.startsWith("replicad/") ? name.split("/").at(-1) : name;
}
