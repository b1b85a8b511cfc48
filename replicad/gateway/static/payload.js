// Make the text of a payload readable. Everything in it is untrusted.

import { element, visible } from "./text.js";

const PREVIEW_CHARS = 240;
const LEAD_CHARS = 40; // of a preview, before a match that would be out of sight
const JSON_CHARS = 256 << 10; // a longer payload is shown as it is
const MAX_INDENT = 16;
const MAX_MARKS = 500;
const MESSAGES = ["MESSAGE", "message", "body", "msg"]; // of journald, syslog-ng, OpenTelemetry and many loggers
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[[{]\s*[\]}]|[[\]{},:]|[^\s"[\]{},:]+/g;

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
    if (token === "{" || token === "[") return (depth++, token + line());
    if (token === "}" || token === "]") return (depth--, line() + token);
    return token === "," ? token + line() : token === ":" ? ": " : token;
  };
  return tokensOf(text)?.map(spaced).join("") ?? null;
}

/** Return each string and number of JSON as [the name of its field, its text]; null for any other text. */
function fieldsOf(text) {
  const tokens = tokensOf(text);
  const [fields, names] = [[], [""]];
  tokens?.forEach((token, index) => {
    const value = token.startsWith('"') ? JSON.parse(token) : token;
    if (token === "{" || token === "[") names.push(names.at(-1));
    else if (token === "}" || token === "]") names.pop();
    else if (tokens[index + 1] === ":") names[names.length - 1] = value;
    else if (token !== "," && token !== ":") fields.push([names.at(-1), value]);
  });
  return tokens && fields;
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

function excerpt(text, words) {
  const first = words ? text.search(words) : -1;
  const start = first > 2 * LEAD_CHARS ? first - LEAD_CHARS : 0;
  return marked((start ? "…" : "") + text.slice(start, start + PREVIEW_CHARS), words);
}

/** Return texts and elements with the beginning of a payload. Of JSON, its message and the fields that match come first. */
export function preview(text, words) {
  const fields = fieldsOf(text);
  if (!fields?.length) return excerpt(text, words);
  const message = MESSAGES.map((wanted) => fields.find(([name, value]) => name === wanted && value)).find(Boolean);
  const matches = ([name, value]) => words && `${name} ${value}`.search(words) >= 0;
  const others = fields.filter((each) => each !== message);
  const parts = message ? [...excerpt(message[1], words), " "] : [];
  let [room, before] = [PREVIEW_CHARS, ""];
  for (const [name, value] of [...others.filter(matches), ...(message ? [] : others.filter((each) => !matches(each)))]) {
    if (room <= 0) break;
    if (name && name !== before) parts.push(element("span", "name", ...marked(`${name.slice(0, LEAD_CHARS)}: `, words)));
    parts.push(...excerpt(value, words), " ");
    [room, before] = [room - name.length - value.length - 3, name];
  }
  return parts;
}
