// Format payloads for display. All payload content is untrusted.

import { element, visible } from "./text.js";

const PREVIEW_CHARS = 240;
const LEAD_CHARS = 40; // context shown before a match that would otherwise be out of view
const JSON_CHARS = 256 << 10; // longer payloads are not pretty-printed
const MAX_INDENT = 16;
const MAX_MARKS = 500;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{},:]|[^\s"[\]{},:]+/g;

/** Classify a record's payload as "erased", "encrypted", "binary" or "text". */
export function kindOf(record) {
  if (record.erased) return "erased";
  if (record.encrypted) return "encrypted";
  return record.text === undefined ? "binary" : "text";
}

/** Tokenize a JSON object or array, or return null for other input. Unlike JSON.parse(), never rounds numbers. */
function tokensOf(text) {
  if (text.length > JSON_CHARS || !/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
    return text.match(TOKEN);
  } catch {
    return null;
  }
}

/** Pretty-print JSON with one value per line, or return null for other input. */
export function indented(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  const spaced = (token) => {
    if (token === "}" || token === "]") {
      depth -= 1;
      return line() + token;
    }
    if (token === "{" || token === "[") depth += 1;
    if (token === "{" || token === "[" || token === ",") return token + line();
    return token === ":" ? ": " : token;
  };
  return tokensOf(text)?.map(spaced).join("") ?? null;
}

/** Render `text` as strings and elements, highlighting matches of `words`. */
export function marked(text, words) {
  const parts = [];
  let at = 0;
  for (const match of words ? text.matchAll(words) : []) {
    parts.push(visible(text.slice(at, match.index)), element("mark", "", visible(match[0])));
    at = match.index + match[0].length;
    if (parts.length >= 2 * MAX_MARKS) break;
  }
  return [...parts, visible(text.slice(at))];
}

/** Like marked(), but render only an excerpt from the start or around the first match. */
export function excerpt(text, words) {
  const first = words ? text.search(words) : -1;
  const start = first > 2 * LEAD_CHARS ? first - LEAD_CHARS : 0;
  const end = start + PREVIEW_CHARS;
  return marked((start ? "…" : "") + text.slice(start, end) + (end < text.length ? "…" : ""), words);
}
