// What to mark in the results. The marks only help the eye: the node decides which records match.

import { tokensOf, unquoted } from "./query.js";
import { isOwnField } from "./sources.js";

const UNSPACED = String.raw`[\p{sc=Han}\p{sc=Hiragana}\p{sc=Katakana}\p{sc=Thai}]`; // each character is a word
const WORD = /[\p{L}\p{N}][\p{L}\p{M}\p{N}]*/gu;
const BETWEEN_WORDS = String.raw`(?:\\[nrt]|[^\p{L}\p{N}]){1,40}`;
const AT_UNSPACED = `(?<=${UNSPACED})|(?=${UNSPACED})`;
const WORD_START = String.raw`(?:(?<=^|\\[nrt]|\[[\d;]*m|[^\p{L}\p{N}])|${AT_UNSPACED})`;
const WORD_END = String.raw`(?:(?![\p{L}\p{N}])|${AT_UNSPACED})`;
const TERM = /^(?:(?<field>(?:\\.|[^\\":])+):)?(?<value>.*)$/s;
const MAX_TERMS = 16; // a larger pattern makes the page slow
const MAX_WORDS = 32; // of a term
const RANGE = /^[<>[]/;

/** Return the terms of a canonical query that are not negated, as { field, value }, with their quotes. */
function wantedTerms(query) {
  const terms = [];
  const negated = [false]; // for each open parenthesis. In this form, NOT applies until the next one closes.
  for (const token of tokensOf(query)) {
    if (token === "(") negated.push(negated.at(-1));
    else if (token === ")") negated.pop();
    else if (token === "NOT") negated.push(!negated.pop());
    else if (token !== "AND" && token !== "OR" && !negated.at(-1)) terms.push(token.match(TERM).groups);
  }
  return terms;
}

/** Return the pattern for the words of a term; "" if there is nothing to mark. */
function patternOf({ value }) {
  const words = value.match(WORD)?.slice(0, MAX_WORDS);
  if (!words || RANGE.test(value)) return "";
  const start = value.startsWith("*") ? "" : WORD_START;
  const end = value.endsWith("*") ? "" : WORD_END;
  return start + words.join(BETWEEN_WORDS) + end;
}

function patternOfAll(terms) {
  const pattern = terms.map(patternOf).filter(Boolean).slice(0, MAX_TERMS).join("|");
  return pattern ? new RegExp(pattern, "giu") : null;
}

/** Return the marks for a canonical query. A word is marked everywhere, and a value only in its field. */
export function marksOf(query) {
  const terms = wantedTerms(query);
  const fieldOf = (term) => term.field && unquoted(term.field).replace(/^@header\./, "");
  const words = terms.filter((term) => !term.field);
  const ofWords = patternOfAll(words);
  const byField = new Map();
  for (const name of new Set(terms.map(fieldOf).filter(Boolean))) {
    byField.set(name, patternOfAll([...terms.filter((term) => fieldOf(term) === name), ...words]));
  }
  return {
    /** Return the pattern for the values of a field, or without one for a payload; null if nothing is marked. */
    patternFor(name = "") {
      return isOwnField(name) ? null : (byField.get(name) ?? ofWords);
    },
    /** Return whether the query names this field, or one of its words is in the field's text. */
    isIn: (name, text) => byField.has(name) || (ofWords !== null && text.search(ofWords) >= 0),
  };
}

export const NO_MARKS = marksOf("");
