// Search term highlighting. This is purely visual; the node decides which records match.

import { isRegexTerm, tokensOf, unquoted } from "./query.js";
import { isOwnField } from "./sources.js";

const UNSPACED = String.raw`[\p{sc=Han}\p{sc=Hiragana}\p{sc=Katakana}\p{sc=Thai}]`; // each character is a word
const WORD = /[\p{L}\p{N}][\p{L}\p{M}\p{N}]*/gu;
const BETWEEN_WORDS = String.raw`(?:\\[nrt]|[^\p{L}\p{N}]){1,40}`;
const AT_UNSPACED = `(?<=${UNSPACED})|(?=${UNSPACED})`;
const WORD_START = String.raw`(?:(?<=^|\\[nrt]|\[[\d;]*m|[^\p{L}\p{N}])|${AT_UNSPACED})`;
const WORD_END = String.raw`(?:(?![\p{L}\p{N}])|${AT_UNSPACED})`;
const TERM = /^(?:(?<field>(?:\\.|[^\\":])+):=?)?(?<value>.*)$/s;
const MAX_TERMS = 16; // a larger pattern makes the page slow
const MAX_WORDS = 32; // per term
const RANGE = /^[<>[]/;

/** Return a canonical query's non-negated terms as { field, value }, with quotes preserved. */
function wantedTerms(query) {
  const terms = [];
  const negated = [false]; // one per open parenthesis; in canonical form, NOT extends to the closing parenthesis
  for (const token of tokensOf(query)) {
    if (isRegexTerm(token)) continue; // JavaScript's engine differs from RE2, and can take exponential time
    if (token === "(") negated.push(negated.at(-1));
    else if (token === ")") negated.pop();
    else if (token === "NOT") negated.push(!negated.pop());
    else if (token !== "AND" && token !== "OR" && !negated.at(-1)) terms.push(token.match(TERM).groups);
  }
  return terms;
}

/** Return a pattern that matches a term's words, or "" if there is nothing to highlight. */
function patternOf({ value }) {
  const words = value.match(WORD)?.slice(0, MAX_WORDS);
  if (!words || RANGE.test(value)) return "";
  const start = /^[*?]/.test(value) ? "" : WORD_START;
  const end = /[*?]$/.test(value) ? "" : WORD_END;
  return start + words.join(BETWEEN_WORDS) + end;
}

function patternOfAll(terms) {
  const pattern = terms.map(patternOf).filter(Boolean).slice(0, MAX_TERMS).join("|");
  return pattern ? new RegExp(pattern, "giu") : null;
}

/** Build the highlighter for a canonical query. Words match anywhere, and field values only in their field. */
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
    /** Return the pattern for a field, or for the payload if no name is passed. null means no highlighting. */
    patternFor(name = "") {
      return isOwnField(name) ? null : (byField.get(name) ?? ofWords);
    },
    /** Return whether the query references this field or a search word occurs in its text. */
    isIn: (name, text) => byField.has(name) || (ofWords !== null && text.search(ofWords) >= 0),
  };
}

export const NO_MARKS = marksOf("");
