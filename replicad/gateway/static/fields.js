// The list of fields. An open one shows its most frequent or its rarest values among all matches.
//
// Names and values are untrusted.

import { rememberField } from "./completion.js";
import { showNotes } from "./explanation.js";
import { filterButtons, narrowed, quotedName } from "./query.js";
import { SUMMARY, isOwnField } from "./sources.js";
import { currentState, goTo, toggled } from "./state.js";
import { columnButton, currentColumns, tableEntries } from "./table.js";
import { $, countText, element, numberText, setText, visible } from "./text.js";
import { button, keepingFocus, remark, shortLine } from "./widgets.js";

const VALUES = 10;
const SAMPLE = 500; // the fields of this many of the newest matches are listed, and those of the rows
const MAX_LISTED = 200; // a longer list makes the page slow
const ALWAYS_LISTED = ["@author", "@stream"];

let question = null;
let sampled = [];
let limitation = ""; // why the matches may have fields that are not listed
let drawn = ""; // what the list shows; drawing it again would drop a click that has begun
const panels = new Map(); // for each open field: { element, isRare, counting }

$("skip-fields").addEventListener("click", () => ($("rows").querySelector("button") ?? $("scroller")).focus());
$("field-filter").addEventListener("input", showFields);
$("reset-columns").addEventListener("click", () => {
  $("field-filter").focus();
  goTo({ column: [] });
});
$("fields-toggle").addEventListener("click", () => {
  $("fields-toggle").ariaExpanded = $("fields").classList.toggle("is-expanded");
});

/** Count the values for this question from now on; null removes the numbers of the one before. */
export function setFieldsQuestion(newQuestion) {
  question = newQuestion;
  limitation = "";
  for (const name of panels.keys()) closePanel(name);
  showFields();
}

/** List the fields of the matches, after their first rows. Without a match, the old list stays for the next attempt. */
export async function listFields({ hasMore }) {
  if (!tableEntries().length) return;
  const { signal } = question;
  try {
    const fields = hasMore ? await question.fields(SAMPLE) : []; // otherwise the rows have them all
    sampled = fields.map((field) => field.name);
    for (const name of sampled) rememberField(name, []);
    if (hasMore) limitation = `These are the fields of the newest ${SAMPLE} matches. For another, search for NAME:*`;
  } catch (error) {
    if (signal.aborted) return;
    sampled = [];
    limitation = `Only the fields of the rows are listed: ${visible(error.message)}.`;
  }
  showFields();
}

/** Follow the state and the table. */
export function showFields() {
  const state = currentState();
  updatePanels(state);
  const typed = $("field-filter").value.trim().toLowerCase();
  const isWanted = (name) => name.toLowerCase().includes(typed);
  const columns = currentColumns().filter((name) => name !== SUMMARY && isWanted(name));
  const others = knownFields(state).filter((name) => !columns.includes(name) && isWanted(name));
  const listed = others.filter((name, index) => index < MAX_LISTED || state.by.includes(name));
  const unlisted = others.length - listed.length;
  setText($("fields-state"), unlisted ? `${countText(unlisted, "more field")}: type a part of the name.` : limitation);
  $("reset-columns").hidden = !state.column.length;
  const content = JSON.stringify([columns, listed, state.by]);
  if (content === drawn) return;
  drawn = content;
  keepingFocus($("fields"), () => {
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
  goTo({ by: toggled(by, name), rare: rare.filter((other) => other !== name) }, { replace: true });
}

function updatePanels({ by, rare }) {
  for (const [name, panel] of panels) {
    if (!by.includes(name) || panel.isRare !== rare.includes(name)) closePanel(name);
  }
  for (const name of by) {
    if (question && !panels.has(name)) openPanel(name, rare.includes(name));
  }
}

function closePanel(name) {
  panels.get(name).counting.abort();
  panels.delete(name);
  showNotes(`values of ${name}`, []);
  drawn = "";
}

async function openPanel(name, isRare) {
  const state = element("span", "hint", "Counting…");
  state.role = "status";
  const order = button("rare", () => goTo({ rare: toggled(currentState().rare, name) }, { replace: true }), "Rarest");
  order.ariaLabel = `Rarest values of ${shortLine(name)}`;
  order.ariaPressed = isRare;
  const list = element("ul", "values");
  const counting = new AbortController();
  panels.set(name, { element: element("div", "top", element("div", "bar", state, order), list), isRare, counting });
  drawn = "";
  const signal = question.signalWith(counting.signal);
  try {
    // One of the rows can be that of the records without a value.
    const answer = await question.count({ by: name, [isRare ? "rarest" : "top"]: VALUES + 1 }, signal);
    const rows = answer.rows.filter((row) => row.values[0] !== null).slice(0, VALUES);
    const distinct = answer.distinct - (answer.missing ? 1 : 0);
    const end = isRare ? "Rarest" : "Top";
    setText(state, (rows.length < distinct ? `${end} ${VALUES} of ` : "") + countText(distinct, "value"));
    for (const { values: [value], count } of rows) {
      const label = value ? shortLine(value) : remark("empty");
      list.append(valueItem(label, count, answer.total, filterButtons(name, value, coversSystem(answer))));
    }
    rememberField(name, rows.map((row) => row.values[0]));
    showNotes(`values of ${name}`, answer.explanation.notes);
    if (answer.missing) await listMissing(list, name, answer, signal);
  } catch (error) {
    if (!signal.aborted) setText(state, `Not counted: ${visible(error.message)}.`);
  }
}

/**
 * List the records without a value. They lack the field or have an object in it, and a query can find only the former.
 * So the buttons come after a second count, which tells the two apart.
 */
async function listMissing(list, name, answer, signal) {
  const { missing, total } = answer;
  const both = valueItem(remark("no value"), missing, total);
  list.append(both);
  const q = narrowed(currentState().q, `NOT ${quotedName(name)}:*`);
  const absent = await question.count({ q }, signal).catch(() => null);
  if (!absent) return;
  const buttons = filterButtons(name, null, coversSystem(answer));
  if (absent.total) list.append(valueItem(remark("absent"), absent.total, total, buttons));
  if (absent.total < missing) list.append(valueItem(remark("an object"), missing - absent.total, total));
  both.remove();
}

/** Return whether an answer covers replicad's own records. A query can ask for them, as @stream:replicad does. */
function coversSystem({ explanation }) {
  return !explanation.query.includes("@system:false");
}

function valueItem(content, count, total, buttons = []) {
  const label = element("bdi", "value", content);
  const share = element("span", "share", label, " ", element("span", "", numberText(count)));
  share.title = `${label.textContent}: ${((100 * count) / total).toPrecision(3)} % of the matches`;
  share.style.setProperty("--part", count / total);
  return element("li", "", share, ...buttons);
}
