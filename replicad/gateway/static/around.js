// The context view: records that arrived before and after a given record, ignoring the query and time range.

import { showFailure, showScope } from "./explanation.js";
import { retentionText, showHints } from "./hints.js";
import { Question } from "./question.js";
import { minOffsetFor, requireLinkedRecord } from "./record.js";
import { goTo } from "./state.js";
import { addRecords, isTableFull } from "./table.js";
import { $, setText } from "./text.js";

const ROWS = 25; // rows per load in each direction

$("around-end").addEventListener("click", () => goTo({ around: "" }));

/** Show the records surrounding `state.around` until the signal is aborted. */
export async function showAround(state, signal) {
  const offset = BigInt(state.around);
  const filters = { q: "", stream: state.stream, system: state.system };
  const question = new Question(filters, signal);
  const older = { button: $("older"), areNewer: false, next: offset + 1n, hasMore: true, isLoading: false };
  const newer = { ...older, button: $("newer"), areNewer: true };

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
  setText($("older"), "Load older records");
  for (const side of [older, newer]) side.button.addEventListener("click", () => load(side, ROWS), { signal });
  if (!(await load(older, ROWS + 1)) || !(await load(newer, ROWS))) return;
  const row = $("rows").querySelector("[aria-current]");
  if (row) row.scrollIntoView({ block: "center" });
  else showHints("around", [{ text: `record ${offset} is not in the selected streams` }]);
}

async function loadSide(state, question, side, rows) {
  let limit = rows;
  while (side.hasMore && limit) {
    const position = side.areNewer ? { from: side.next, newest_first: false } : { before: side.next };
    const wait = question.size === null ? minOffsetFor(side.next - 1n) : {};
    const page = await question.page({ ...position, ...wait, limit });
    if (page.begin > BigInt(state.around)) {
      throw new Error(`record ${state.around} has expired; ${retentionText(page) ?? "look for it in the archive"}`);
    }
    const middle = page.records.find((record) => String(record.offset) === state.around);
    if (middle) requireLinkedRecord(middle, state.around_time);
    addRecords(side.areNewer ? page.records.toReversed() : page.records, { areNewer: side.areNewer });
    showScope(question.streams);
    showHints("rows", page.explanation.hints);
    side.next = page.next_offset;
    side.hasMore = page.has_more;
    limit -= page.records.length;
    if (!side.areNewer && !side.hasMore && page.begin) {
      setText($("rows-state"), `The log starts here; ${retentionText(page) ?? "older records were deleted"}.`);
    }
  }
  const isAtEnd = !side.hasMore || isTableFull();
  if (isAtEnd && document.activeElement === side.button) $("scroller").focus({ preventScroll: true });
  side.button.hidden = isAtEnd;
}
