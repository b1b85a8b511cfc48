// The record table. Shared by the search, live and context views.

import { entryOf, fieldParts, summaryParts, timeCell } from "./cells.js";
import { rememberField } from "./completion.js";
import { NO_MARKS } from "./marks.js";
import { filterButtons } from "./query.js";
import { SUMMARY, canBeColumn, defaultColumns, isFailure, isOwnField } from "./sources.js";
import { MAX_COLUMNS, currentState, goTo, orderOf } from "./state.js";
import { $, element } from "./text.js";
import { button, iconButton, keepingFocus, remark, shortLine } from "./widgets.js";

const SAMPLE = 50; // only the first entries determine the default columns, so the layout does not shift later
const MAX_ROWS = 2000; // a longer table makes the page slow
const MAX_BYTES = 64 << 20; // total payload size

const body = $("rows");
const cellActions = element("span", "actions"); // filter buttons for the hovered cell; also in the record dialog
let entries = [];
let defaults = defaultColumns([]);
let marks = NO_MARKS;
let drawnLayout = "";

export const tableEntries = () => entries;
export const tableMarks = () => marks;

body.addEventListener("click", ({ target }) => {
  const row = target.closest("tr");
  if (!row || target.closest("button") || !getSelection().isCollapsed) return;
  goTo({ record: row.dataset.offset });
});
body.addEventListener("keydown", (event) => {
  const row = event.target.closest("tr");
  const next = { ArrowDown: row.nextElementSibling, ArrowUp: row.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.querySelector("button").focus();
});
body.addEventListener("pointerover", offerFilters);
body.addEventListener("pointerover", explainCutCell);

export function isTableFull() {
  return entries.length >= MAX_ROWS || entries.reduce((sum, entry) => sum + entry.bytes, 0) >= MAX_BYTES;
}

/** Return the columns that follow the offset and time columns. */
export function currentColumns() {
  const chosen = currentState().column.filter((name) => name === SUMMARY || canBeColumn(name));
  return chosen.length ? chosen : defaults;
}

/** Return a button that toggles a field's column, or "" if the field cannot be a column. */
export function columnButton(name) {
  if (!canBeColumn(name)) return "";
  const control = iconButton("column", `Column ${shortLine(name)}`, () => toggleColumn(name));
  control.ariaPressed = currentColumns().includes(name);
  return control;
}

export function clearTable() {
  entries = [];
  marks = NO_MARKS;
  keepingFocus($("scroller"), () => body.replaceChildren());
}

/** Focus a record's row, if it is in the table. */
export const focusRow = (offset) => body.querySelector(`[data-offset="${offset}"] button`)?.focus();

/** Set the highlighter for rows added from now on. */
export function setMarks(newMarks) {
  marks = newMarks;
}

/** Append records, or prepend them if `areNewer`. Only the first `keep` rows are retained. */
export function addRecords(records, { areNewer = false, keep = Infinity } = {}) {
  if (!records.length) return;
  const added = records.map(entryOf);
  for (const { fields } of added) {
    for (const [name, values] of fields) rememberField(name, values);
  }
  const hadSample = entries.length >= SAMPLE;
  entries = (areNewer ? [...added, ...entries] : [...entries, ...added]).slice(0, keep);
  if (!hadSample) defaults = defaultColumns(entries.map((entry) => entry.fields));
  if (layout() !== drawnLayout) return showTable();
  if (areNewer) body.prepend(...rowsOf(added));
  else body.append(...rowsOf(added));
  while (body.rows.length > keep) body.lastElementChild.remove();
}

/** Redraw the table if the columns or time settings have changed, and highlight the open record. */
export function showTable() {
  const state = currentState();
  if (layout() !== drawnLayout) {
    drawnLayout = layout();
    const time = `${state.clock === "event" ? "Happened" : "Arrived"} (${state.zone || "UTC"})`;
    const fixed = [
      sortingCell("", "Record", { byEvent: false }),
      sortingCell("clock", time + (areTimesUnsorted() ? ", unsorted" : ""), { byEvent: state.clock === "event" }),
    ];
    const { byEvent, oldestFirst } = orderOf(state);
    fixed[byEvent || state.clock !== "event" ? 1 : 0].ariaSort = oldestFirst ? "ascending" : "descending";
    keepingFocus($("scroller"), () => {
      $("titles").replaceChildren(...fixed, ...currentColumns().map(titleCell));
      body.replaceChildren(...rowsOf(entries));
    });
  }
  for (const row of body.rows) row.classList.toggle("is-open", row.dataset.offset === state.record);
}

/** Return a header that selects its order, or reverses it if it is already selected. */
function sortingCell(className, title, { byEvent }) {
  const order = orderOf(currentState());
  if (!order.isSortable) return element("th", className, title);
  const oldest = order.byEvent === byEvent && !order.oldestFirst;
  const overridesClock = !byEvent && currentState().clock === "event";
  const control = button("sort", () => goTo({ order: overridesClock ? "arrival" : "", oldest }), title);
  control.title = `Sort by ${byEvent ? "event" : "arrival"} time, ${oldest ? "oldest" : "newest"} first`;
  return element("th", className, control);
}

function layout() {
  const { clock, zone, column } = currentState();
  return JSON.stringify([clock, zone, column, currentColumns(), areTimesUnsorted(), orderOf(currentState())]);
}

/** Return whether the table shows event times and the events arrived out of order. */
function areTimesUnsorted() {
  const times = entries.map((entry) => entry.eventMs ?? entry.arrivalMs);
  if (orderOf(currentState()).oldestFirst) times.reverse();
  return currentState().clock === "event" && times.some((ms, index) => ms < times[index + 1]);
}

function toggleColumn(name) {
  const columns = currentColumns();
  if (columns.includes(name)) {
    const others = columns.filter((other) => other !== name);
    goTo({ column: others.length ? others : [SUMMARY] });
  } else if (columns.length < MAX_COLUMNS) {
    const place = columns.at(-1) === SUMMARY ? -1 : columns.length;
    goTo({ column: columns.toSpliced(place, 0, name) });
  }
}

function titleCell(name, index, columns) {
  const title = name === SUMMARY ? "Summary" : shortLine(name);
  const moveLeft = () => goTo({ column: columns.toSpliced(index - 1, 2, name, columns[index - 1]) });
  const actions = element("span", "actions");
  if (index > 0) actions.append(iconButton("left", `Move ${title} to the left`, moveLeft));
  actions.append(iconButton("remove", `Remove the column ${title}`, () => toggleColumn(name)));
  // Split dotted names across two lines to leave more room for the summary.
  const lastKey = title.lastIndexOf(".") + 1;
  const label = element("bdi", "", element("span", "path", title.slice(0, lastKey)), title.slice(lastKey));
  return element("th", name === SUMMARY ? "summary" : "field", label, actions);
}

function rowsOf(someEntries) {
  const state = currentState();
  const columns = currentColumns();
  return someEntries.map((entry) => {
    const offset = String(entry.offset);
    const open = button("link", () => goTo({ record: offset }), offset);
    open.ariaLabel = `Open record ${offset}`;
    const row = element("tr", "", element("td", "offset", open), timeCell(entry, state), ...cellsOf(entry, columns));
    if (entry.isUndecided) open.after(" ", remark("undecided"));
    row.dataset.offset = offset;
    if (offset === state.around) row.ariaCurrent = true;
    return row;
  });
}

/** Render an entry's cells. If it comes from a different source, its summary spans the field columns. */
function cellsOf(entry, columns) {
  const ofSenders = columns.filter((name) => name !== SUMMARY && !isOwnField(name));
  const present = ofSenders.filter((name) => entry.fields.has(name));
  const isForeign = columns === defaults && present.length < ofSenders.length / 2;
  const shown = isForeign ? columns.filter((name) => !ofSenders.includes(name)) : columns;
  const cells = shown.map((name) => cellOf(entry, name, shown));
  if (isForeign) cells.at(-1).colSpan = ofSenders.length + 1; // labeled by CSS so that it cannot spoof field values
  return cells;
}

function cellOf(entry, name, columns) {
  if (name === SUMMARY) return element("td", "summary", ...summaryParts(entry, columns, marks));
  const cell = element("td", "field", ...fieldParts(entry, name, marks));
  cell.classList.toggle("error", isFailure(cell.textContent));
  cell.dataset.field = name;
  cell.dataset.title = shortLine(name); // the phone layout has no header row
  return cell;
}

function explainCutCell({ target }) {
  const cell = target.closest("td");
  if (cell && cell.scrollWidth > cell.clientWidth) cell.title = cell.textContent.trim();
}

function offerFilters({ target, pointerType }) {
  const cell = target.closest("td.field");
  if (pointerType !== "mouse" || !cell || cell.contains(cellActions)) return;
  const { field } = cell.dataset;
  const values = entries[cell.parentElement.sectionRowIndex].fields.get(field);
  if (values?.length !== 1) return;
  cellActions.replaceChildren(...filterButtons(field, values[0]).slice(0, 2)); // more would hide the value
  for (const control of cellActions.children) control.tabIndex = -1;
  cell.append(cellActions);
}
