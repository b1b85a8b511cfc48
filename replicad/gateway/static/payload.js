// Make the text of a payload readable. Everything in it is untrusted.

import { element, visible } from "./text.js";

const PREVIEW_CHARS = 240;
const LEAD_CHARS = 40; // of a preview, before a match that would be out of sight
const JSON_CHARS = 256 << 10; // a longer payload is shown as it is
const MAX_INDENT = 16;
const MAX_MARKS = 500;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{},:]|[^\s"[\]{},:]+/g;

/** Return what the payload of a record is: "encrypted", "binary" or "text". */
export function kindOf(record) {
  if (record.encrypted) return "encrypted";
  return record.text === undefined ? "binary" : "text";
}

/** Return the tokens of a JSON object or array; null for any other text. Unlike JSON.parse, this rounds no number. */
function tokensOf(text) {
  if (text.length > JSON_CHARS || !/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
    return text.match(TOKEN);
  } catch {
    return null;
  }
}

/** Return JSON with a line for each value; null for any other text. */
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

/** Return texts and elements that show a text, with the matches of `words` marked. */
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

/** The same for the beginning of a text, or for the part with its first match. */
export function excerpt(text, words) {
  const first = words ? text.search(words) : -1;
  const start = first > 2 * LEAD_CHARS ? first - LEAD_CHARS : 0;
  const end = start + PREVIEW_CHARS;
  return marked((start ? "…" : "") + text.slice(start, end) + (end < text.length ? "…" : ""), words);
}
