// Read the fields of a JSON payload, so that verification also covers the fields reported by the gateway.
//
// This module must produce the same values in the same order as replicad/query/formats/json_objects.py, and may find
// additional fields only in wide or @unparsed payloads. tests/integration/web_ui/test_proof_in_browser.py compares them.
// Text formats are not parsed here, so the UI shows their fields as unverified.

// See json_objects.py and parsed.py for the rationale behind these constants.
const MAX_JSON_BYTES = 1 << 20;
const MAX_NAME_UNITS = 2 * (256 + "@header.".length); // up to two UTF-16 code units per character
const WIDE_OBJECT_KEYS = 128;
const BEFORE_OBJECT = /^(?:[ \t-\r\x1e]+(?![ \t-\r\x1e])|\ufeff|@cee:){0,8}(?=\{)/;
const JOURNAL_BYTES = /"([A-Z0-9_]+)": ?\[\s*[0-9]/g;
const BYTES = new Set(Array.from({ length: 256 }, (_, byte) => String(byte)));

// A string, a bracket, or a word such as a number. Valid JSON is unambiguous without its commas and colons.
const TOKEN = /[\s,:]*("[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}]|[\w.+-]+)/gy;

const decoded = (bytes) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);

/** Return a Map from each field name in the payload to a Set of its values. */
export function payloadFields(payload) {
  const text = payload.length > MAX_JSON_BYTES ? "" : decoded(payload);
  const before = BEFORE_OBJECT.exec(text);
  if (!before) return new Map();
  try {
    const { members } = parseJson(text.slice(before[0].length));
    return fieldsOf(text.includes('"__CURSOR":') ? withJournalTexts(members, text) : members);
  } catch {
    return new Map(); // invalid or too deeply nested JSON
  }
}

/** Parse JSON. Unlike JSON.parse(), this keeps numbers as strings and preserves duplicate keys in `members`. */
function parseJson(text) {
  const tokens = text.matchAll(TOKEN);
  function next() {
    const { done, value } = tokens.next();
    if (done) throw new SyntaxError("the JSON is incomplete");
    return value[1];
  }
  function listUntil(end, parseItem) {
    const items = [];
    for (let token = next(); token !== end; token = next()) items.push(parseItem(token));
    return items;
  }
  function parseValue(token) {
    if (token === "{") return { members: listUntil("}", (key) => [parseString(key), parseValue(next())]) };
    if (token === "[") return listUntil("]", parseValue);
    if (token === "null") return null;
    return token.startsWith('"') ? parseString(token) : token;
  }
  return parseValue(next());
}

/** Parse a JSON string, tolerating control characters that a logger left unescaped. */
function parseString(token) {
  const escaped = token.replace(/[\0-\x1f]/g, (control) => JSON.stringify(control).slice(1, -1));
  return JSON.parse(escaped).toWellFormed();
}

/** Return the members with journalctl's byte arrays decoded to strings. */
function withJournalTexts(members, json) {
  const binaryKeys = new Set(Array.from(json.matchAll(JOURNAL_BYTES), (match) => match[1]));
  return members.map(([key, value]) => {
    const isBinary = binaryKeys.has(key) && Array.isArray(value) && value.every((item) => BYTES.has(item));
    const text = isBinary ? decoded(Uint8Array.from(value)) : "";
    return [key, /[^ -~]/.test(text) ? text : value];
  });
}

function fieldsOf(topMembers) {
  const fields = new Map();
  const waiting = [["", topMembers]]; // wide objects are queued here and processed last
  function addMembers(prefix, members) {
    for (const [key, value] of members) add(prefix + key, value);
  }
  function add(name, value) {
    if (value === null || name.length > MAX_NAME_UNITS) return;
    if (typeof value === "string") {
      if (!fields.has(name)) fields.set(name, new Set());
      fields.get(name).add(value);
    } else if (Array.isArray(value)) {
      for (const item of value) add(name, item);
    } else if (value.members.length > WIDE_OBJECT_KEYS) {
      waiting.push([`${name}.`, value.members]);
    } else {
      addMembers(`${name}.`, value.members);
    }
  }
  for (const [prefix, members] of waiting) addMembers(prefix, members);
  return fields;
}
