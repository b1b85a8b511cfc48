// Find the fields of a payload, so that a proof also covers the fields that the gateway has sent with it.
//
// For each field that replicad/query/event.py finds, this must find the same values in the same order. It may find more
// fields only in a payload that is @unparsed. tests/integration/web_ui/test_proof_in_browser.py compares the two.

// event.py has the reasons for these.
const MAX_JSON_BYTES = 1 << 20;
const MAX_NAME_UNITS = 2 * 256; // a character has up to two units of UTF-16
const WIDE_OBJECT_KEYS = 128;
const BEFORE_OBJECT = /^(?:[ \t-\r\x1e]+(?![ \t-\r\x1e])|\ufeff|@cee:){0,8}(?=\{)/;
const JOURNAL_BYTES = /"([A-Z0-9_]+)": ?\[\s*[0-9]/g;
const BYTES = new Set(Array.from({ length: 256 }, (_, byte) => String(byte)));

// A string, a bracket, or a word such as a number. Valid JSON is unambiguous without its commas and colons.
const TOKEN = /[\s,:]*("[^"\\]*(?:\\.[^"\\]*)*"|[[\]{}]|[\w.+-]+)/gy;

const decoded = (bytes) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);

/** Return a Map from the names of the fields in these bytes to the Sets of their values. */
export function payloadFields(payload) {
  const text = payload.length > MAX_JSON_BYTES ? "" : decoded(payload);
  const before = BEFORE_OBJECT.exec(text);
  if (!before) return new Map();
  try {
    const { members } = parseJson(text.slice(before[0].length));
    return fieldsOf(text.includes('"__CURSOR":') ? withJournalTexts(members, text) : members);
  } catch {
    return new Map(); // it is no JSON, or too deep
  }
}

/** Parse JSON. Unlike in JSON.parse(), numbers stay as they are written, and `members` has each pair of an object. */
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

/** Parse a string of JSON, in which a logger may have left control characters unescaped. */
function parseString(token) {
  const escaped = token.replace(/[\0-\x1f]/g, (control) => JSON.stringify(control).slice(1, -1));
  return JSON.parse(escaped).toWellFormed();
}

/** Return the members with a text in place of each array of bytes that journalctl has written. */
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
  const waiting = [["", topMembers]]; // wide objects join this list, and so come last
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
