// Autocomplete for queries, fields and values, following https://www.w3.org/WAI/ARIA/apg/patterns/combobox/.
//
// Suggestions come from earlier responses. Typing never sends a request, because the nodes may audit every read.

import { recentQueries } from "./api.js";
import { REGEX_TERM, quotedName, quotedValue, unquoted } from "./query.js";
import { $, element } from "./text.js";
import { shortLine } from "./widgets.js";

const OFFERS = 10;
const MAX_FIELDS = 5000;
const MAX_VALUES = 50; // per field
const MAX_VALUE_CHARS = 100;
const BUILTIN_FIELDS = ["@author", "@id", "@stream", "@format", "@time", "@event_time"];
const FLAGS = ["@system", "@encrypted", "@erased", "@unparsed", "@undated"];
// In these, only := compares the whole value.
const MESSAGE_FIELDS = ["message", "MESSAGE", "log", "body", "properties.log"];
const TERM = new RegExp(String.raw`${REGEX_TERM}|(?:"(?:[^"\\]|\\.)*"?|\\.|[^\s()"\\])+`, "gs"); // a quote may be open
const PARTS = /^(?<minus>-?)(?<name>(?:\\.|[^\\":])*)(?::(?<exact>=?)(?<value>.*))?$/s;
const OPERATOR = /^(?:AND|OR|NOT|TO)$/;
const LINE_BREAK = /[\r\n]/; // <input> strips line breaks

const box = $("query");
const valuesByField = new Map();
let offers = []; // { label, hint, text, start, end, isWhole }; `text` replaces the query from `start` to `end`
let chosen = -1;

for (const name of BUILTIN_FIELDS) rememberField(name, []);
for (const name of FLAGS) rememberField(name, ["true", "false"]);
box.addEventListener("input", () => show(offersAtCursor()));
box.addEventListener("keydown", onKey);
box.addEventListener("blur", () => show([]));
box.addEventListener("click", () => show(box.value ? [] : recentOffers()));
addEventListener("hashchange", () => show([]));
$("offers").addEventListener("mousedown", (event) => event.preventDefault()); // keep focus in the query box

/** Add a field and its values to future suggestions. */
export function rememberField(name, values) {
  if (!name || LINE_BREAK.test(name)) return;
  if (!valuesByField.has(name) && valuesByField.size >= MAX_FIELDS) return;
  const known = valuesByField.get(name) ?? new Set();
  valuesByField.set(name, known);
  for (const value of values.slice(0, MAX_VALUES)) {
    if (value && value.length <= MAX_VALUE_CHARS && !LINE_BREAK.test(value)) known.add(value);
    if (known.size > MAX_VALUES) known.delete(known.values().next().value);
  }
}

function onKey(event) {
  if (event.isComposing) return;
  if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    event.preventDefault();
    if (!offers.length) show(offersAtCursor({ isExplicit: true }));
    const next = event.key === "ArrowDown" ? chosen + 1 : Math.max(chosen, 0) - 1;
    if (offers.length) choose((next + offers.length) % offers.length);
  } else if (["Enter", "Tab"].includes(event.key) && chosen >= 0) {
    event.preventDefault();
    accept(offers[chosen]);
  } else if (["Escape", "ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) {
    show([]);
  }
}

/** Return suggestions for the term ending at the cursor. Between terms, suggest only on explicit request. */
function offersAtCursor({ isExplicit = false } = {}) {
  const recent = box.value ? [] : recentOffers();
  if (recent.length) return recent;
  const end = box.selectionStart;
  const term = [...box.value.matchAll(TERM)].find((match) => match.index <= end && end <= endOf(match));
  if (term ? endOf(term) !== end : !isExplicit) return [];
  const parts = (term?.[0] ?? "").match(PARTS)?.groups;
  if (!parts || OPERATOR.test(parts.name)) return [];
  const name = unquoted(parts.name);
  if (parts.value === undefined) {
    // Headers can also be queried without the @header. prefix.
    const names = [...valuesByField.keys()].filter((field) => name.startsWith("@") || !field.startsWith("@header."));
    return bestOf(names, name).map((field) => {
      const hint = [...valuesByField.get(field)].slice(0, 3).join(", ");
      return { label: field, hint, text: `${quotedName(field)}:`, start: end - parts.name.length, end };
    });
  }
  const operator = MESSAGE_FIELDS.includes(name) && !parts.exact ? "=" : "";
  return bestOf([...(valuesByField.get(name) ?? [])], unquoted(parts.value)).map((value) => {
    return { label: value, hint: "", text: `${operator}${quotedValue(value)} `, start: end - parts.value.length, end };
  });
}

function recentOffers() {
  const queries = recentQueries().filter((query) => !LINE_BREAK.test(query));
  return queries.map((query) => ({ label: query, hint: "recent", text: query, start: 0, end: 0, isWhole: true }));
}

function endOf(match) {
  return match.index + match[0].length;
}

/** Return the candidates that contain the typed text, with prefix matches first and built-in fields last. */
function bestOf(texts, typed) {
  const place = (text) => text.toLowerCase().indexOf(typed.toLowerCase());
  const rank = (text) => Math.sign(place(text)) + (text.startsWith("@") ? 2 : 0);
  const matching = texts.filter((text) => place(text) >= 0).sort();
  return matching.sort((first, second) => rank(first) - rank(second)).slice(0, OFFERS);
}

function show(newOffers) {
  offers = newOffers;
  $("offers").replaceChildren(...offers.map(optionOf));
  $("offers").hidden = !offers.length;
  box.ariaExpanded = offers.length > 0;
  choose(-1);
}

function optionOf(offer, index) {
  const label = element("bdi", "offer", shortLine(offer.label));
  const option = element("li", "", label, element("bdi", "hint", shortLine(offer.hint)));
  option.id = `offer-${index}`;
  option.role = "option";
  option.addEventListener("click", () => accept(offer));
  return option;
}

function choose(index) {
  chosen = index;
  for (const option of $("offers").children) option.ariaSelected = option.id === `offer-${index}`;
  if (index < 0) box.removeAttribute("aria-activedescendant");
  else box.setAttribute("aria-activedescendant", `offer-${index}`);
}

function accept({ text, start, end, isWhole }) {
  box.setRangeText(text, start, end, "end");
  if (isWhole) $("query-form").requestSubmit();
  else show(offersAtCursor());
}
