// The field sidebar. Expanding a field ranks its values across all matches, by frequency or by a *measure*: the
// distinct count or sum of another field. Two more measures add when each value was seen, or keep only new ones.
//
// Names and values are untrusted.

import { rememberField } from "./completion.js";
import { showHints } from "./hints.js";
import { filterButtons, narrowed, quotedName } from "./query.js";
import { SUMMARY, isOwnField } from "./sources.js";
import { currentState, goTo, toggled } from "./state.js";
import { columnButton, currentColumns, tableEntries } from "./table.js";
import { $, countText, decimalText, element, numberText, progressText, setText, visible } from "./text.js";
import { timeText } from "./times.js";
import { button, cutLine, keepingFocus, remark, shortLine } from "./widgets.js";

const VALUES = 10;
const VALUE_CHARS = 1000; // about as much as fits into the sidebar
const SAMPLE = 500; // recent matches to sample for field names, in addition to the loaded rows
const MAX_LISTED = 200; // a longer list makes the page slow
const MEASURE = /^(?<kind>distinct|sum|seen|new):(?<field>.+)$/s;
const SEEN_MEASURES = [
  ["First and last seen", "seen:true"],
  ["New in 24 hours", "new:24h"],
  ["New in 7 days", "new:7d"],
  ["New in 30 days", "new:30d"],
];
const PARAMETERS = { new: "new_since" };
const ALWAYS_LISTED = ["@author", "@stream"];

let question = null;
let sampled = [];
let limitation = ""; // explains why the list may be incomplete
let drawn = ""; // last rendered content; a needless redraw would cancel a click in progress
const panels = new Map(); // for each open field: { element, isRare, measure, menu, split, counting }

$("skip-fields").addEventListener("click", () => ($("rows").querySelector("button") ?? $("scroller")).focus());
$("field-filter").addEventListener("input", showFields);
$("reset-columns").addEventListener("click", () => {
  $("field-filter").focus();
  goTo({ column: [] });
});
$("fields-toggle").addEventListener("click", () => {
  $("fields-toggle").ariaExpanded = $("fields").classList.toggle("is-expanded");
});

/** Set the search whose values are counted, or clear the previous counts with null. */
export function setFieldsQuestion(newQuestion) {
  question = newQuestion;
  limitation = "";
  for (const name of panels.keys()) closePanel(name);
  showFields();
}

/** Load the field list after the first rows arrive. If nothing matched, keep the old list for the next search. */
export async function listFields({ hasMore }) {
  if (!tableEntries().length) return;
  const { signal } = question;
  try {
    const fields = hasMore ? await question.fields(SAMPLE) : []; // otherwise all matches are already loaded
    sampled = fields.map((field) => field.name);
    for (const name of sampled) rememberField(name, []);
    if (hasMore) limitation = `Showing fields from the newest ${SAMPLE} matches. To find others, search for NAME:*`;
  } catch (error) {
    if (signal.aborted) return;
    sampled = [];
    limitation = `Showing only fields from the loaded rows: ${visible(error.message)}.`;
  }
  showFields();
}

/** Update the sidebar from the state and the table. */
export function showFields() {
  const state = currentState();
  updatePanels(state);
  const typed = $("field-filter").value.trim().toLowerCase();
  const isWanted = (name) => name.toLowerCase().includes(typed);
  const columns = currentColumns().filter((name) => name !== SUMMARY && isWanted(name));
  const others = knownFields(state).filter((name) => !columns.includes(name) && isWanted(name));
  const listed = others.filter((name, index) => index < MAX_LISTED || state.by.includes(name));
  const unlisted = others.length - listed.length;
  setText($("fields-state"), unlisted ? `${countText(unlisted, "more field")}: type to filter by name.` : limitation);
  $("reset-columns").hidden = !state.column.length;
  for (const [name, panel] of panels) panel.split.ariaPressed = state.split === name;
  const content = JSON.stringify([columns, listed, state.by]);
  if (content === drawn) return;
  drawn = content;
  keepingFocus($("fields"), () => {
    for (const [name, panel] of panels) fillMenu(panel, knownFields(state).filter((other) => other !== name));
    $("column-fields").replaceChildren(...columns.map((name) => fieldItem(name, state)));
    $("other-fields").replaceChildren(...listed.map((name) => fieldItem(name, state)));
  });
}

function knownFields(state) {
  const names = new Set([...sampled, ...tableEntries().flatMap((entry) => [...entry.fields.keys()])]);
  const ofSenders = [...names].filter((name) => name && !isOwnField(name)).sort();
  return [...new Set([...ofSenders, ...ALWAYS_LISTED, ...state.by])];
}

function fieldItem(name, state) {
  const keys = shortLine(name).split(/(?<=\.)/).flatMap((key) => [key, element("wbr", "")]); // lines break after dots
  const open = button("field-name", () => toggleField(name), element("bdi", "", ...keys));
  open.ariaLabel = `Values of ${shortLine(name)}`;
  open.title = open.ariaLabel;
  open.ariaExpanded = state.by.includes(name);
  return element("li", "", element("div", "field-head", open, columnButton(name)), panels.get(name)?.element ?? "");
}

function toggleField(name) {
  const { by, rare } = currentState();
  const reset = { rare: rare.filter((other) => other !== name), measure: otherMeasures(name) };
  goTo({ by: toggled(by, name), ...reset }, { replace: true });
}

const measurePrefix = (name) => `${encodeURIComponent(name.toWellFormed())}:`;
const otherMeasures = (name) => currentState().measure.filter((entry) => !entry.startsWith(measurePrefix(name)));

/** Return an open field's measure, such as "sum:bytes", or "" if its values are ranked by frequency. */
function measureOf(name) {
  const prefix = measurePrefix(name);
  const measure = currentState().measure.find((entry) => entry.startsWith(prefix))?.slice(prefix.length) ?? "";
  return MEASURE.test(measure) ? measure : "";
}

const isAmount = (measure) => /^(?:distinct|sum):/.test(measure);

function fillMenu({ menu, measure }, names) {
  const fields = new Set(names.slice(0, MAX_LISTED));
  if (isAmount(measure)) fields.add(measure.match(MEASURE).groups.field);
  const options = (kind, label) => [...fields].map((name) => new Option(label + shortLine(name), `${kind}:${name}`));
  const general = [["Records", ""], ...SEEN_MEASURES].map(([label, value]) => new Option(label, value));
  menu.replaceChildren(...general, ...options("distinct", "Distinct "), ...options("sum", "Sum of "));
  menu.value = measure;
}

function updatePanels({ by, rare }) {
  for (const [name, panel] of panels) {
    if (!by.includes(name) || panel.isRare !== rare.includes(name) || panel.measure !== measureOf(name)) closePanel(name);
  }
  for (const name of by) {
    if (question && !panels.has(name)) openPanel(name, rare.includes(name), measureOf(name));
  }
}

function closePanel(name) {
  panels.get(name).counting.abort();
  panels.delete(name);
  showHints(`values of ${name}`, []);
  drawn = "";
}

function panelControls(name, isRare, measure) {
  const change = (changes) => goTo(changes, { replace: true });
  const order = button("rare", () => change({ rare: toggled(currentState().rare, name) }), bottomText(measure));
  order.ariaLabel = `${order.textContent} values of ${shortLine(name)}`;
  order.ariaPressed = isRare;
  const split = button("split", () => change({ split: currentState().split === name ? "" : name }), "Split chart");
  split.ariaLabel = `Split chart by ${shortLine(name)}`;
  const menu = element("select", "");
  menu.ariaLabel = `Rank ${shortLine(name)} by`;
  menu.title = menu.ariaLabel;
  menu.addEventListener("change", () => {
    change({ measure: [...otherMeasures(name), menu.value && measurePrefix(name) + menu.value] });
  });
  return { order, split, menu };
}

const seenItem = (label, time) =>
  element("li", "hint", `${label} ${timeText(Date.parse(time), currentState().zone, { withMs: false })}`);
const bottomText = (measure) => (isAmount(measure) ? "Lowest" : "Rarest");

async function openPanel(name, isRare, measure) {
  const state = element("span", "hint", "Counting…");
  state.role = "status";
  const { order, split, menu } = panelControls(name, isRare, measure);
  const list = element("ul", "values");
  const counting = new AbortController();
  const panel = element("div", "top", menu, element("div", "bar", state, order), list, split);
  panels.set(name, { element: panel, isRare, measure, menu, split, counting });
  drawn = "";
  const signal = question.signalWith(counting.signal);
  try {
    // Request one extra row, because one may represent records without a value.
    const request = { by: name, [isRare ? "rarest" : "top"]: VALUES + 1 };
    if (measure) {
      const { kind, field } = measure.match(MEASURE).groups;
      request[PARAMETERS[kind] ?? kind] = field;
    }
    const response = await question.count(request, signal, (part) => setText(state, progressText("Counting", part)));
    const rows = response.rows.filter((row) => row.values[0] !== null).slice(0, VALUES);
    const distinct = response.distinct - (response.missing && !response.new_since ? 1 : 0);
    const end = isRare ? bottomText(measure) : "Top";
    setText(state, (rows.length < distinct ? `${end} ${VALUES} of ` : "") + countText(distinct, "value"));
    for (const row of rows) {
      const [value] = row.values;
      const label = value ? cutLine(value, VALUE_CHARS) : remark("empty");
      const item = isAmount(measure) ? measuredItem(label, row, rows) : valueItem(label, row.count, response.total);
      item.append(...filterButtons(name, value, coversSystem(response)));
      for (const event of ["pointerenter", "focusin"]) item.addEventListener(event, () => offerFullValue(item));
      list.append(item);
      if (row.first_seen) list.append(seenItem("First", row.first_seen), seenItem("Last", row.last_seen));
    }
    rememberField(name, rows.map((row) => row.values[0]));
    showHints(`values of ${name}`, response.explanation.hints);
    if (!response.missing) return;
    if (measure) list.after(element("p", "hint", `Omits ${countText(response.missing, "record")} without a value.`));
    else await listMissing(list, name, response, signal);
  } catch (error) {
    if (!signal.aborted) setText(state, `Not counted: ${visible(error.message)}.`);
  }
}

/**
 * Show the count of records without a value. In these, the field is either absent or an object, and a query can match
 * only the former. Filter buttons are therefore added only after a second count has separated the two cases.
 */
async function listMissing(list, name, response, signal) {
  const { missing, total } = response;
  const both = valueItem(remark("no value"), missing, total);
  list.append(both);
  const q = narrowed(currentState().q, `NOT ${quotedName(name)}:*`);
  const absent = await question.count({ q }, signal).catch(() => null);
  if (!absent) return;
  const buttons = filterButtons(name, null, coversSystem(response));
  if (absent.total) list.append(valueItem(remark("absent"), absent.total, total, buttons));
  if (absent.total < missing) list.append(valueItem(remark("an object"), missing - absent.total, total));
  both.remove();
}

/** If a value does not fit on its line, give the stylesheet the text to show on hover and focus. */
function offerFullValue(item) {
  const label = item.querySelector(".value");
  item.dataset.full = label.scrollWidth > label.clientWidth ? label.textContent : "";
  item.classList.toggle("opens-upward", item.getBoundingClientRect().top > innerHeight / 2);
}

/** Return whether a response includes system records, which a query such as @stream:replicad can select. */
function coversSystem({ explanation }) {
  return !explanation.query.includes("@system:false");
}

function valueItem(content, count, total, buttons = []) {
  const detail = `${((100 * count) / total).toPrecision(3)}% of matches`;
  return element("li", "", shareOf(content, numberText(count), count / total, detail), ...buttons);
}

/** Render a distinct count or sum. Its bar is relative to the largest in `rows`, because there is no total. */
function measuredItem(content, row, rows) {
  const amountOf = ({ sum, distinct }) => sum ?? String(distinct);
  const sizeOf = (other) => Math.abs(Number(amountOf(other)));
  const part = sizeOf(row) / (Math.max(...rows.map(sizeOf)) || 1);
  return element("li", "", shareOf(content, decimalText(amountOf(row)), part, countText(row.count, "record")));
}

function shareOf(content, amount, part, detail) {
  const label = element("bdi", "value", content);
  const share = element("span", "share", label, " ", element("span", "amount", amount));
  share.title = detail;
  share.style.setProperty("--part", part);
  return share;
}
