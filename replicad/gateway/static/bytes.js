// Encoding, hashing and signature helpers for proofs. All cryptography uses the browser's WebCrypto API.

// Used to detect Ed25519 support. Any valid public key would do; this is the RFC 8032 base point.
const SOME_KEY = Uint8Array.of(0x58, ...Array(31).fill(0x66));
const SIGNATURE_BYTES = 64;

export const toUtf8 = (text) => new TextEncoder().encode(text);

export const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/** Decode a non-empty big-endian byte array as a BigInt. */
export const toBigInt = (bytes) => BigInt(`0x${toHex(bytes)}`);

export const areEqual = (left, right) => left.length === right.length && left.every((byte, at) => byte === right[at]);

/** Decode UTF-8, preserving any byte order mark. Return null if the input is invalid. */
export function fromUtf8(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return null;
  }
}

/** Return whether a file starts with a UTF-8 or UTF-16 byte order mark, which Notepad and PowerShell may add. */
export const hasByteOrderMark = (bytes) => /^(efbbbf|fffe|feff)/.test(toHex(bytes.subarray(0, 3)));

/** Decode base64. Return null if the input is not in canonical form. */
export function fromBase64(text) {
  let characters;
  try {
    characters = atob(text);
  } catch {
    return null;
  }
  // atob() tolerates whitespace, missing padding and nonzero trailing bits.
  if (btoa(characters) !== text) return null;
  return new Uint8Array(characters.length).map((_, at) => characters.charCodeAt(at));
}

/** Concatenate byte arrays. */
export function joined(...parts) {
  const whole = new Uint8Array(parts.reduce((length, part) => length + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

/** Return the SHA-256 hash of the concatenated byte arrays. */
export async function sha256(...parts) {
  return new Uint8Array(await crypto.subtle.digest("SHA-256", joined(...parts)));
}

const importKey = (publicKey) => crypto.subtle.importKey("raw", publicKey, "Ed25519", false, ["verify"]);

/** Return whether an Ed25519 signature over `text` is valid. Throws if the browser cannot verify it. */
export async function isSigned(text, { publicKey, signature }) {
  if (signature.length !== SIGNATURE_BYTES) return false;
  return crypto.subtle.verify("Ed25519", await importKey(publicKey), signature, toUtf8(text));
}

/** Throw an Error that suggests a remedy if the required cryptography is unavailable. */
export async function requireCryptography() {
  if (!crypto.subtle) {
    throw new Error("browsers disable cryptography over plain HTTP; use HTTPS or open a local copy of verify.html");
  }
  try {
    await importKey(SOME_KEY);
  } catch {
    throw new Error("this browser cannot verify Ed25519 signatures; update it or use replicad-cli verify-receipt");
  }
}
