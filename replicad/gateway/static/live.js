// The latest matches, as they arrive. This view has no counts: they would be out of date at once.
//
// A tail has all matches, which may be far more than anybody can read. So it ends when it exceeds a budget. After the
// next status, a search finds the latest matches, and a new tail begins at the end of the log. This bounds the work of
// both the browser and the gateway.

import { parse, tail } from "./api.js";
import { showFailure, showNotes, showScope } from "./explanation.js";
import { marksOf } from "./marks.js";
import { Question } from "./question.js";
import { goTo } from "./state.js";
import { addRecords, setMarks } from "./table.js";
import { $, setText, visible } from "./text.js";

const ROWS = 25;
const BUDGET_RECORDS = 200; // between two statuses, which are a second apart
const BUDGET_CHARS = 4 << 20; // of JSON, in the same time
const DRAW_MS = 200;

let view = null; // null while another view is shown

$("pause").addEventListener("click", () => view.togglePause());

/** Show the live matches of a state, until the signal ends that. */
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

/** Renew the budget, and open a tail if there is none. `begin` is the oldest offset that the log keeps. */
export const followLog = (begin) => view?.renew(begin);

/** Close the tail, and show why. */
export const stopFollowing = (why) => view?.stop(why);

class LiveView {
  #state;
  #signal;
  #streams = null; // to which the table is limited
  #next = 0n; // the offset from which on no record was read
  #waiting = []; // records that are not in the table yet, newest first
  #hasGap = false; // there may be matches between these and the table
  #spent = { records: 0, chars: 0 };
  #following = null; // the AbortController of the open tail
  #problem = "Connecting…";
  #isPaused = false;
  #isRefused = false; // the nodes may record each refusal, so the page does not ask again

  constructor(state, signal) {
    this.#state = state;
    this.#signal = signal;
  }

  togglePause() {
    this.#isPaused = !this.#isPaused;
    this.draw();
  }

  renew(begin) {
    this.#spent = { records: 0, chars: 0 };
    // A hidden tab closes its tail: a browser has only six connections to one host.
    if (document.hidden || $("records").hidden) this.stop("Connecting…");
    else if (!this.#following && !this.#isRefused) this.#follow(begin);
  }

  stop(why) {
    this.#following?.abort();
    this.#following = null;
    if (!this.#isRefused) this.#problem = why;
    this.draw();
  }

  draw() {
    const isHeld = this.#isPaused || isTableInUse();
    if (!isHeld && this.#waiting.length) {
      addRecords(this.#waiting, { areNewer: true, keep: this.#hasGap ? this.#waiting.length : ROWS });
      this.#waiting = [];
      this.#hasGap = false;
    }
    const why = this.#isPaused ? "Paused" : "Held while you are in the list";
    const held = this.#waiting.length ? `${why}: there are new records` : why;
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
      this.#isRefused = error.isRefusal;
      this.#problem = error.isRefusal ? "Not live" : `Not live: ${visible(error.message)}`;
      if (error.isRefusal) showFailure(error, this.#state);
    }
    if (this.#following === controller) this.#following = null;
  }

  /** Find the latest matches that were not read yet. */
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
    showNotes("rows", page.explanation.notes);
    if (page.has_more) {
      this.#waiting = [];
      this.#hasGap = true;
    }
    this.#add(records);
    if (question.size > this.#next) this.#next = question.size;
  }

  async #readTail(question) {
    const parameters = question.parameters({ from: this.#next, with_fields: true });
    for await (const texts of tail(parameters, question.signal, (streams) => this.#checkStreams(streams))) {
      question.signal.throwIfAborted();
      this.#problem = "";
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

  /** If the streams of the token have changed, begin a new view, and throw. */
  #checkStreams(streams) {
    this.#streams ??= streams;
    if (streams !== this.#streams) goTo({}, { isNewSearch: true });
    this.#signal.throwIfAborted();
    showScope(streams);
  }
}

/** Return whether somebody is reading the rows: they have the focus, the mouse or a selection, or one is open. */
function isTableInUse() {
  const body = $("rows");
  const selection = getSelection();
  const isPointedAt = matchMedia("(hover: hover)").matches && body.matches(":hover");
  const isSelected = !selection.isCollapsed && body.contains(selection.anchorNode);
  return body.contains(document.activeElement) || isPointedAt || isSelected || $("record").open;
}
