// The matches of a search, newest first. A node does a bounded amount of work for one request, so this takes several.
//
// The counts begin after the first page, which fixes the end of the log for them. The rows never wait for a count.

import { entryOf } from "./cells.js";
import { offerCsv } from "./csv.js";
import { joinedNotes, showFailure, showNotes, showScope, showUnderstood } from "./explanation.js";
import { listFields, setFieldsQuestion, showFields } from "./fields.js";
import { marksOf } from "./marks.js";
import { Question } from "./question.js";
import { goTo } from "./state.js";
import { addRecords, isTableFull, setMarks, tableEntries } from "./table.js";
import { $, countText, numberText, setText } from "./text.js";
import { MINUTE_MS } from "./times.js";
import { countMatches, showNoTotal } from "./total.js";

const ROWS = 50; // that are loaded at a time
const LATE_MS = 10 * MINUTE_MS;
const LATE_PART = 0.25;

/** Show the matches of a state, until the signal ends that. */
export function showMatches(state, signal) {
  showNoTotal("Searching…");
  setFieldsQuestion(null);
  offerCsv(null);
  const search = new Search(state, signal);
  $("older").addEventListener("click", () => search.loadOrStop(), { signal });
  addEventListener("scroll", () => search.loadIfInSight(), { signal, passive: true, capture: true });
  search.loadOrStop();
}

/** Return whether many of these events arrived long after they happened. Their arrival then tells little. */
function areImported(records) {
  const late = records.map(entryOf).filter(({ arrivalMs, eventMs }) => eventMs && arrivalMs - eventMs > LATE_MS);
  return late.length > LATE_PART * records.length;
}

class Search {
  #state;
  #question;
  #last = null; // the latest page
  #notes = []; // of all pages
  #loading = null; // the AbortController with which the reader stops it
  #isStopped = false; // by the reader or an error; scrolling then loads nothing

  constructor(state, signal) {
    this.#state = state;
    this.#question = new Question(state, signal);
  }

  get #hasMore() {
    return this.#last?.has_more ?? true;
  }

  loadOrStop() {
    if (this.#loading) this.#loading.abort();
    else this.#load();
  }

  loadIfInSight() {
    const isInSight = $("older").checkVisibility() && $("older").getBoundingClientRect().top < 1.25 * innerHeight;
    if (isInSight && !this.#loading && !this.#isStopped) this.#load();
  }

  /** Continue until ROWS more are found, the log ends, or the reader stops it. */
  async #load() {
    this.#loading = new AbortController();
    const signal = this.#question.signalWith(this.#loading.signal);
    const wanted = tableEntries().length + ROWS;
    let failure = null;
    setText($("failure"), "");
    showState("Searching…", "Stop");
    try {
      while (this.#hasMore && tableEntries().length < wanted && !signal.aborted) {
        const position = { before: this.#last?.next_offset ?? null, limit: wanted - tableEntries().length };
        this.#take(await this.#question.page(position, signal));
      }
    } catch (error) {
      if (!signal.aborted) failure = error;
    }
    if (this.#question.signal.aborted) return;
    this.#loading = null;
    this.#isStopped = signal.aborted || failure !== null;
    if (!this.#last) showNoTotal("Not searched");
    if (failure) {
      showState("", failure.isRefusal ? "" : "Try again");
      showFailure(failure, this.#state);
    } else {
      showState(this.#resultText(), this.#hasMore && !isTableFull() ? "Load more" : "");
      // Not earlier: with few matches, the node would search the whole log once more for their fields.
      if (wanted === ROWS && !this.#isStopped) listFields({ hasMore: this.#hasMore });
      this.loadIfInSight();
    }
  }

  #take(page) {
    const question = this.#question;
    const isFirst = !this.#last;
    // Without a range, both clocks have the same matches. So a sender who forges a time hides nothing by this choice.
    if (isFirst && !this.#state.clock && !question.hasRange && areImported(page.records)) {
      goTo({ clock: "event" }, { replace: true });
      return;
    }
    this.#last = page;
    const { query, notes } = page.explanation;
    this.#notes = isFirst ? notes : joinedNotes(this.#notes, notes);
    showNotes("rows", this.#notes);
    setMarks(marksOf(query));
    addRecords(page.records);
    if (isFirst) {
      showScope(question.streams);
      if (this.#state.q) showUnderstood(query);
      countMatches(question);
      setFieldsQuestion(question);
      offerCsv(question);
    }
    showFields();
    if (page.next_offset < question.size) {
      const percent = ((question.size - page.next_offset) * 100n) / question.size;
      setText($("rows-progress"), `${percent} % of the log is searched.`);
    }
  }

  #resultText() {
    const count = tableEntries().length;
    const sentences = [];
    if (!count) sentences.push(this.#hasMore ? "No match yet." : "No record matches.");
    else if (this.#hasMore) sentences.push(`The ${numberText(count)} matches that arrived last.`);
    else sentences.push(`Found ${countText(count, "record")}, latest arrival first.`);
    if (this.#hasMore && isTableFull()) sentences.push("For older ones, narrow the search or download them all.");
    if (this.#last?.stale) sentences.push("The node is not in sync, so newer records may be missing.");
    if (!this.#hasMore && this.#last.begin) {
      sentences.push(`Records below offset ${this.#last.begin} were dropped, and are not searched.`);
    }
    return sentences.join(" ");
  }
}

function showState(text, action) {
  if (!action && document.activeElement === $("older")) $("scroller").focus({ preventScroll: true });
  setText($("rows-state"), text);
  setText($("rows-progress"), "");
  setText($("older"), action);
  $("older").hidden = !action;
}
