// Bytes for proofs: their encodings, hashes and signatures. The browser's WebCrypto does all cryptography.

// Any valid public key shows whether the browser knows Ed25519. This one is the base point of RFC 8032.
const SOME_KEY = Uint8Array.of(0x58, ...Array(31).fill(0x66));
const SIGNATURE_BYTES = 64;

export const toUtf8 = (text) => new TextEncoder().encode(text);

export const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/** Return the BigInt that one or more bytes encode, with the most significant one first. */
export const toBigInt = (bytes) => BigInt(`0x${toHex(bytes)}`);

export const areEqual = (left, right) => left.length === right.length && left.every((byte, at) => byte === right[at]);

/** Return the text of these bytes; null if they are not UTF-8. A byte order mark stays in the text. */
export function fromUtf8(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/** Return whether a file begins as Notepad and PowerShell may begin UTF-8 or UTF-16. */
export const hasByteOrderMark = (bytes) => /^(efbbbf|fffe|feff)/.test(toHex(bytes.subarray(0, 3)));

/** Return the bytes of a text in base64; null unless it is their one canonical spelling. */
export function fromBase64(text) {
  let characters;
  try {
    characters = atob(text);
  } catch {
    return null;
  }
  // atob() forgives spaces, missing padding, and stray bits at the end.
  if (btoa(characters) !== text) return null;
  return new Uint8Array(characters.length).map((_, at) => characters.charCodeAt(at));
}

/** Return these arrays of bytes as one. */
export function joined(...parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

/** Return the SHA-256 of these arrays of bytes, one after the other. */
export async function sha256(...parts) {
  return new Uint8Array(await crypto.subtle.digest("SHA-256", joined(...parts)));
}

const importKey = (publicKey) => crypto.subtle.importKey("raw", publicKey, "Ed25519", false, ["verify"]);

/** Return whether this is the Ed25519 signature of the key over a text. Throws if the browser cannot tell. */
export async function isSigned(text, { publicKey, signature }) {
  if (signature.length !== SIGNATURE_BYTES) return false;
  return crypto.subtle.verify("Ed25519", await importKey(publicKey), signature, toUtf8(text));
}

/** Throw an Error with a remedy if this browser cannot check proofs here. */
export async function requireCryptography() {
  if (!crypto.subtle) {
    throw new Error("browsers offer no cryptography over plain HTTP; use HTTPS, or open verify.html from your disk");
  }
  try {
    await importKey(SOME_KEY);
  } catch {
    throw new Error("this browser cannot check Ed25519 signatures; use a newer one, or replicad-cli verify-receipt");
  }
}
