// Complete names and values in the query's box: a combobox, as in https://www.w3.org/WAI/ARIA/apg/patterns/combobox/.
//
// It offers what earlier answers had. Typing sends no request, because the nodes may record each one.

import { quotedName, quotedValue, unquoted } from "./query.js";
import { $, element } from "./text.js";
import { shortLine } from "./widgets.js";

const OFFERS = 10;
const MAX_FIELDS = 5000;
const MAX_VALUES = 50; // of a field
const MAX_VALUE_CHARS = 100;
const OWN_FIELDS = ["@author", "@id", "@stream", "@time", "@event_time"];
const FLAGS = ["@system", "@encrypted", "@unparsed", "@undated"];
const TERM = /(?:"(?:[^"\\]|\\.)*"?|\\.|[^\s()"\\])+/gs; // its last quote may still be open
const PARTS = /^(?<minus>-?)(?<name>(?:\\.|[^\\":])*)(?::(?<value>.*))?$/s;
const OPERATOR = /^(?:AND|OR|NOT|TO)$/;
const LINE_BREAK = /[\r\n]/; // an input drops it

const box = $("query");
const valuesByField = new Map();
let offers = []; // each is { label, hint, text, start, end }: `text` replaces that part of the query
let chosen = -1;

for (const name of OWN_FIELDS) rememberField(name, []);
for (const name of FLAGS) rememberField(name, ["true", "false"]);
box.addEventListener("input", () => show(offersAtCursor()));
box.addEventListener("keydown", onKey);
for (const name of ["blur", "click"]) box.addEventListener(name, () => show([]));
addEventListener("hashchange", () => show([]));
$("offers").addEventListener("mousedown", (event) => event.preventDefault()); // the box keeps the focus

/** Offer this field and these values from now on. */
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
    if (!offers.length) show(offersAtCursor({ isAskedFor: true }));
    const next = event.key === "ArrowDown" ? chosen + 1 : Math.max(chosen, 0) - 1;
    if (offers.length) choose((next + offers.length) % offers.length);
  } else if (["Enter", "Tab"].includes(event.key) && chosen >= 0) {
    event.preventDefault();
    accept(offers[chosen]);
  } else if (["Escape", "ArrowLeft", "ArrowRight", "Home", "End"].includes(event.key)) {
    show([]);
  }
}

/** Return the offers for the term that ends at the cursor. Between terms, there are some only on request. */
function offersAtCursor({ isAskedFor = false } = {}) {
  const end = box.selectionStart;
  const term = [...box.value.matchAll(TERM)].find((match) => match.index <= end && end <= endOf(match));
  if (term ? endOf(term) !== end : !isAskedFor) return [];
  const parts = (term?.[0] ?? "").match(PARTS)?.groups;
  if (!parts || OPERATOR.test(parts.name)) return [];
  const name = unquoted(parts.name);
  if (parts.value === undefined) {
    // A header is also a field without this prefix.
    const names = [...valuesByField.keys()].filter((field) => name.startsWith("@") || !field.startsWith("@header."));
    return bestOf(names, name).map((field) => {
      const hint = [...valuesByField.get(field)].slice(0, 3).join(", ");
      return { label: field, hint, text: `${quotedName(field)}:`, start: end - parts.name.length, end };
    });
  }
  return bestOf([...(valuesByField.get(name) ?? [])], unquoted(parts.value)).map((value) => {
    return { label: value, hint: "", text: `${quotedValue(value)} `, start: end - parts.value.length, end };
  });
}

function endOf(match) {
  return match.index + match[0].length;
}

/** Return the texts that contain what is typed. Those that begin with it come first, and replicad's fields last. */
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

function accept({ text, start, end }) {
  box.setRangeText(text, start, end, "end");
  show(offersAtCursor());
}
