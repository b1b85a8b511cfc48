// The live view shows new matches as they arrive. It omits counts, which would be stale immediately.
//
// An event stream delivers every match, possibly far more than anyone can read, so it is closed when it exceeds a
// budget. Within a second, a search fetches the latest matches and a new stream starts at the end of the
// log. This bounds the load on both the browser and the gateway.

import { parse, tail } from "./api.js";
import { showFailure, showScope } from "./explanation.js";
import { showHints } from "./hints.js";
import { marksOf } from "./marks.js";
import { Question } from "./question.js";
import { goTo } from "./state.js";
import { addRecords, setMarks } from "./table.js";
import { $, setText, visible } from "./text.js";

const ROWS = 25;
const BUDGET_RECORDS = 200; // per second
const BUDGET_CHARS = 4 << 20; // JSON characters per second
const DRAW_MS = 200;
const STALLED = "Not live: the cluster is not accepting posts, so nothing new can arrive";

let view = null; // null while another view is shown
let isPointedAt = false; // unlike :hover, false if the mouse merely rests where it opened a record

$("pause").addEventListener("click", () => view.togglePause());
$("rows").addEventListener("pointermove", ({ pointerType }) => {
  isPointedAt = pointerType === "mouse";
});
$("record").addEventListener("close", () => {
  isPointedAt = false;
});

/** Show live matches until the signal is aborted. */
export function showLive(state, signal) {
  view = new LiveView(state, signal);
  const timer = setInterval(() => view.draw(), DRAW_MS);
  signal.addEventListener("abort", () => {
    clearInterval(timer);
    view = null;
  });
  view.draw();
  view.renew(0n);
}

/** Reset the budget and open an event stream if none is open. `begin` is the log's start offset. */
export const followLog = (begin) => view?.renew(begin);

/** Close the event stream and display the reason. */
export const stopFollowing = (why) => view?.stop(why);

class LiveView {
  #state;
  #signal;
  #streams = null; // the streams that the table covers
  #next = 0n; // first unread offset
  #waiting = []; // records that are not in the table yet, newest first
  #hasGap = false; // matches may have been skipped between #waiting and the table
  #spent = { records: 0, chars: 0 };
  #following = null; // AbortController for the open event stream
  #problem = "Connecting…";
  #isPaused = false;
  #isRejected = false; // rejected requests are not retried, because the nodes may audit each denial

  constructor(state, signal) {
    this.#state = { ...state, since: "", until: "" };
    this.#signal = signal;
  }

  togglePause() {
    this.#isPaused = !this.#isPaused;
    this.draw();
  }

  renew(begin) {
    this.#spent = { records: 0, chars: 0 };
    // Close the stream while the tab is hidden, since browsers allow only six connections per host.
    if (document.hidden || $("records").hidden) this.stop("Connecting…");
    else if (!this.#following && !this.#isRejected) this.#follow(begin);
  }

  stop(why) {
    this.#following?.abort();
    this.#following = null;
    if (!this.#isRejected) this.#problem = why;
    this.draw();
  }

  draw() {
    const isHeld = this.#isPaused || isTableInUse();
    if (!isHeld && this.#waiting.length) {
      addRecords(this.#waiting, { areNewer: true, keep: this.#hasGap ? this.#waiting.length : ROWS });
      this.#waiting = [];
      this.#hasGap = false;
    }
    const why = this.#isPaused ? "Paused" : "On hold while you browse the list";
    const held = this.#waiting.length ? `${why}: new records available` : why;
    setText($("live-state"), this.#problem || (isHeld ? held : "Live, newest first"));
    $("live-state").classList.toggle("is-live", !this.#problem && !isHeld);
    setText($("pause"), this.#isPaused ? "Resume" : "Pause");
  }

  async #follow(begin) {
    const controller = new AbortController();
    this.#following = controller;
    const question = new Question(this.#state, AbortSignal.any([this.#signal, controller.signal]));
    try {
      await this.#catchUp(question, begin);
      await this.#readTail(question);
    } catch (error) {
      if (question.signal.aborted) return;
      this.#isRejected = error.isRejection;
      this.#problem = error.isRejection ? "Not live" : `Not live: ${visible(error.message)}`;
      if (error.isRejection) showFailure(error, this.#state);
    }
    if (this.#following === controller) this.#following = null;
  }

  /** Fetch the most recent unread matches. */
  async #catchUp(question, begin) {
    const from = this.#next > begin ? this.#next : null;
    const records = [];
    let page = { has_more: true, next_offset: null };
    let chars = 0;
    while (page.has_more && records.length < ROWS && chars < BUDGET_CHARS) {
      page = await question.page({ from, before: page.next_offset, limit: ROWS - records.length });
      records.push(...page.records);
      chars += page.records.reduce((sum, record) => sum + record.payload.length, 0);
    }
    this.#checkStreams(question.streams);
    setMarks(marksOf(page.explanation.query));
    showHints("rows", page.explanation.hints);
    if (page.has_more) {
      this.#waiting = [];
      this.#hasGap = true;
    }
    this.#add(records);
    if (question.size > this.#next) this.#next = question.size;
  }

  async #readTail(question) {
    const parameters = question.parameters({ from: this.#next, with_fields: true });
    const batches = tail(parameters, question.signal, (streams) => this.#checkStreams(streams));
    for await (const { texts, isStalled } of batches) {
      question.signal.throwIfAborted();
      this.#problem = isStalled ? STALLED : "";
      const records = texts.slice(-ROWS).map(parse).reverse();
      this.#add(records);
      if (records.length) this.#next = records[0].offset + 1n;
      this.#spent.records += texts.length;
      this.#spent.chars += texts.reduce((sum, text) => sum + text.length, 0);
      if (this.#spent.records > BUDGET_RECORDS || this.#spent.chars > BUDGET_CHARS) return;
    }
  }

  #add(records) {
    this.#waiting = [...records, ...this.#waiting].slice(0, ROWS);
  }

  /** Restart the view and throw if the token's streams have changed. */
  #checkStreams(streams) {
    this.#streams ??= streams;
    if (streams !== this.#streams) goTo({}, { isNewSearch: true });
    this.#signal.throwIfAborted();
    showScope(streams);
  }
}

/** Return whether the user is interacting with the rows through focus, hover, a selection or an open record. */
function isTableInUse() {
  const body = $("rows");
  const selection = getSelection();
  const isHovered = isPointedAt && body.matches(":hover");
  const isSelected = !selection.isCollapsed && body.contains(selection.anchorNode);
  return body.contains(document.activeElement) || isHovered || isSelected || $("record").open;
}
