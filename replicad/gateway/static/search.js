// Search results. Nodes limit the work done per request, so a search can take several requests.
//
// Counting starts once the first page has pinned the log size, and never delays the rows.

import { rememberQuery } from "./api.js";
import { entryOf } from "./cells.js";
import { offerDownloads } from "./downloads.js";
import { showFailure, showScope, showCanonicalQuery } from "./explanation.js";
import { listFields, setFieldsQuestion, showFields } from "./fields.js";
import { mergeHints, showHints } from "./hints.js";
import { marksOf } from "./marks.js";
import { Question } from "./question.js";
import { goTo } from "./state.js";
import { addRecords, isTableFull, setMarks, tableEntries } from "./table.js";
import { $, countText, numberText, setText } from "./text.js";
import { MINUTE_MS } from "./times.js";
import { countMatches, showNoTotal } from "./total.js";

const ROWS = 50; // rows per load
const LATE_MS = 10 * MINUTE_MS;
const LATE_PART = 0.25;

/** Show search results until the signal is aborted. */
export function showMatches(state, signal) {
  showNoTotal("Searching…");
  setFieldsQuestion(null);
  offerDownloads(null);
  const search = new Search(state, signal);
  $("older").addEventListener("click", () => search.loadOrStop(), { signal });
  addEventListener("scroll", () => search.loadIfInSight(), { signal, passive: true, capture: true });
  search.loadOrStop();
}

/** Return whether many events arrived long after they occurred, which makes arrival times uninformative. */
function areImported(records) {
  const late = records.map(entryOf).filter(({ arrivalMs, eventMs }) => eventMs && arrivalMs - eventMs > LATE_MS);
  return late.length > LATE_PART * records.length;
}

class Search {
  #state;
  #question;
  #last = null; // the latest page
  #hints = []; // merged across all pages
  #loading = null; // AbortController for the Stop button
  #isStopped = false; // stopped by the user or an error; disables loading on scroll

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

  /** Load until ROWS more matches are found, the log is exhausted or the user cancels. */
  async #load() {
    this.#loading = new AbortController();
    const signal = this.#question.signalWith(this.#loading.signal);
    const wanted = tableEntries().length + ROWS;
    let failure = null;
    setText($("failure"), "");
    $("read-stale").hidden = true;
    showState("Searching…", "Stop");
    try {
      while (this.#hasMore && tableEntries().length < wanted && !signal.aborted) {
        const position = { ...this.#question.positionAfter(this.#last), limit: wanted - tableEntries().length };
        this.#take(await this.#question.page(position, signal, showProgress));
      }
    } catch (error) {
      if (!signal.aborted) failure = error;
    }
    if (this.#question.signal.aborted) return;
    this.#loading = null;
    this.#isStopped = signal.aborted || failure !== null;
    if (!this.#last) showNoTotal("Not searched");
    if (failure) {
      showState("", failure.isRejection ? "" : "Try again");
      showFailure(failure, this.#state);
    } else {
      showState(this.#resultText(), this.#hasMore && !isTableFull() ? "Load more" : "");
      // Deferred until now because, with few matches, the node would search the whole log again for their fields.
      if (wanted === ROWS && !this.#isStopped) listFields({ hasMore: this.#hasMore });
      this.loadIfInSight();
    }
  }

  #take(page) {
    const question = this.#question;
    const isFirst = !this.#last;
    // Without a time range, both clocks match the same records, so forged timestamps cannot hide anything here.
    if (isFirst && !this.#state.clock && !question.hasRange && areImported(page.records)) {
      goTo({ clock: "event" }, { replace: true });
      return;
    }
    this.#last = page;
    const { query, hints } = page.explanation;
    this.#hints = isFirst ? hints : mergeHints(this.#hints, hints);
    showHints("rows", this.#hints);
    setMarks(marksOf(query));
    addRecords(page.records);
    if (isFirst) {
      showScope(question.streams);
      if (this.#state.q) {
        showCanonicalQuery(query);
        rememberQuery(this.#state.q);
      }
      countMatches(question);
      setFieldsQuestion(question);
      offerDownloads(question);
    }
    showFields();
    if (page.has_more && !question.order.byEvent) {
      const below = Number(page.next_offset - page.begin) / Number(question.size - page.begin);
      showProgress(question.order.oldestFirst ? below : 1 - below);
    }
  }

  #resultText() {
    const count = tableEntries().length;
    const end = this.#question.order.oldestFirst ? "earliest" : "latest";
    const clock = this.#question.order.byEvent ? "event" : "arrival";
    const sentences = [];
    if (!count) sentences.push(this.#hasMore ? "No matches yet." : "No matching records.");
    else if (this.#hasMore) sentences.push(`Showing the ${end} ${numberText(count)} matches by ${clock} time.`);
    else sentences.push(`Found ${countText(count, "record")}, ${end} ${clock} first.`);
    if (this.#hasMore && isTableFull()) sentences.push("To see more matches, narrow the search or download the CSV.");
    if (this.#last?.stale) sentences.push("The node is not in sync, so newer records may be missing.");
    if (!this.#hasMore && this.#last.begin) {
      sentences.push(`Records below offset ${this.#last.begin} have been deleted and were not searched.`);
    }
    return sentences.join(" ");
  }
}

function showProgress(part) {
  setText($("rows-progress"), `Searched ${Math.floor(100 * part)}% of the log.`);
}

function showState(text, action) {
  if (!action && document.activeElement === $("older")) $("scroller").focus({ preventScroll: true });
  setText($("rows-state"), text);
  setText($("rows-progress"), "");
  setText($("older"), action);
  $("older").hidden = !action;
}
