// The context view: the records before and after a given record, ignoring the query and time range.
//
// Each direction walks through a list of ranges. In arrival order, one range of offsets suffices. Event order is by time
// and then by offset, so it needs two: the rest of the record's millisecond, and then all times beyond it.

import { entryOf } from "./cells.js";
import { showFailure, showScope } from "./explanation.js";
import { retentionText, showHints } from "./hints.js";
import { Question } from "./question.js";
import { minOffsetFor, requireLinkedRecord } from "./record.js";
import { goTo, orderOf } from "./state.js";
import { addRecords, isTableFull } from "./table.js";
import { $, setText } from "./text.js";
import { isoText } from "./times.js";

const ROWS = 25; // rows per load in each direction

$("around-end").addEventListener("click", () => goTo({ around: "" }));

/** Show the records surrounding `state.around` until the signal is aborted. */
export async function showAround(state, signal) {
  const offset = BigInt(state.around);
  const filters = { q: "", stream: state.stream, system: state.system, stale: state.stale };
  const question = new Question(filters, signal);
  const { byEvent } = orderOf(state);
  const older = { button: $("older"), areNewer: false, ranges: [{ before: offset + 1n }], isLoading: false };
  const newer = { ...older, button: $("newer"), areNewer: true, ranges: [{ from: offset + 1n }] };

  /** Load more rows in one direction. Return whether the load succeeded. */
  async function load(side, rows) {
    if (side.isLoading) return false;
    side.isLoading = true;
    setText($("failure"), "");
    try {
      await loadSide(state, question, side, rows);
      return true;
    } catch (error) {
      if (!signal.aborted) showFailure(error, filters);
      return false;
    } finally {
      side.isLoading = false;
    }
  }

  setText($("around-title"), `Around record ${offset}`);
  setText($("around-order"), `In ${byEvent ? "event" : "arrival"} order, ignoring the query and time range.`);
  setText($("older"), "Load older records");
  if (byEvent) {
    try {
      const [record] = (await fetchPage(state, question, { from: offset, before: offset + 1n, limit: 1 })).records;
      if (!record) return showMissing(offset);
      useEventOrder(record, older, newer);
    } catch (error) {
      if (!signal.aborted) showFailure(error, filters);
      return;
    }
  }
  for (const side of [older, newer]) side.button.addEventListener("click", () => load(side, ROWS), { signal });
  if (!(await load(older, ROWS + 1)) || !(await load(newer, ROWS))) return;
  const row = $("rows").querySelector("[aria-current]");
  if (row) row.scrollIntoView({ block: "center" });
  else showMissing(offset);
}

function showMissing(offset) {
  showHints("around", [{ text: `record ${offset} is not in the selected streams` }]);
}

/** Replace the ranges of both directions with those around the record's event time. */
function useEventOrder(record, older, newer) {
  const { eventMs, arrivalMs } = entryOf(record);
  const since = isoText(eventMs ?? arrivalMs);
  const until = isoText((eventMs ?? arrivalMs) + 1);
  const byEvent = { order: "event", clock: "event", min_offset: record.offset };
  older.ranges = [{ ...byEvent, since, until, ...older.ranges[0] }, { ...byEvent, until: since }];
  newer.ranges = [{ ...byEvent, since, until, ...newer.ranges[0] }, { ...byEvent, since: until }];
}

/** Fetch a page. Throws if the record in the middle has expired or is not the linked one. */
async function fetchPage(state, question, parameters) {
  const wait = question.size === null ? minOffsetFor(BigInt(state.around)) : {};
  const page = await question.page({ ...parameters, ...wait });
  if (page.begin > BigInt(state.around)) {
    throw new Error(`record ${state.around} has expired; ${retentionText(page) ?? "look for it in the archive"}`);
  }
  const middle = page.records.find((record) => String(record.offset) === state.around);
  if (middle) requireLinkedRecord(middle, state.around_time);
  return page;
}

async function loadSide(state, question, side, rows) {
  let limit = rows;
  while (side.ranges.length && limit) {
    const [range] = side.ranges;
    const page = await fetchPage(state, question, { ...range, newest_first: !side.areNewer, limit });
    addRecords(side.areNewer ? page.records.toReversed() : page.records, { areNewer: side.areNewer });
    showScope(question.streams);
    // The user did not choose these time ranges, so hints about them would mislead.
    if (!range.order) showHints("rows", page.explanation.hints);
    if (!page.has_more) side.ranges.shift();
    else if (range.order) range.cursor = page.next_cursor;
    else range[side.areNewer ? "from" : "before"] = page.next_offset;
    limit -= page.records.length;
    if (!side.areNewer && !side.ranges.length && page.begin) {
      setText($("rows-state"), `The log starts here; ${retentionText(page) ?? "older records were deleted"}.`);
    }
  }
  const isAtEnd = !side.ranges.length || isTableFull();
  if (isAtEnd && document.activeElement === side.button) $("scroller").focus({ preventScroll: true });
  side.button.hidden = isAtEnd;
}
