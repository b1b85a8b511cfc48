// Build filter conditions and append them to the query. Full query parsing is left to the nodes.

import { typedQuery } from "./query-box.js";
import { searchFor } from "./state.js";
import { iconButton, shortLine } from "./widgets.js";

// Same quoting rules as query/canonical.py.
const SPECIAL_IN_NAME = /^[0-9/.-]|^_(?=exists_$)|[^\p{L}\p{N}_@./-]/gu;
const SPECIAL_IN_QUOTES = /["\\*]/g;
// A regular expression and its field, as in query/grammar.py. It can contain unescaped spaces, quotes and parentheses.
export const REGEX_TERM = String.raw`(?:(?:\\.|[^\\\s"()[\]:])+:)?/(?:\\.|[^\\/])+/(?![^\s)])`;
const TOKEN = new RegExp(String.raw`[()]|${REGEX_TERM}|(?:"(?:[^"\\]|\\.)*"|\\.|\[[^\]]*\]|[^\s()"\\])+`, "gs");
const ONLY_REGEX = new RegExp(`^${REGEX_TERM}$`, "s");
const OR = /(?:^|["\]])OR(?:$|")/; // no space is required next to a quote or range
const MAX_VALUE_CHARS = 2000; // queries are limited to 4,096 characters

export const quotedName = (field) => field.replace(SPECIAL_IN_NAME, "\\$&");
export const quotedValue = (value) => `"${value.replace(SPECIAL_IN_QUOTES, "\\$&")}"`;
export const unquoted = (text) => text.replace(/\\(.)|"/gs, "$1");
export const isRegexTerm = (term) => ONLY_REGEX.test(term);

/** Split a valid query into parentheses, terms and operators. */
export const tokensOf = (query) => query.match(TOKEN) ?? [];

/**
 * Return the include, exclude and new-search buttons for a value, or none if it cannot be expressed in a query.
 * A null value selects records without the field.
 * Set `isOfSystem` if the value may come from system records, which searches exclude by default.
 */
export function filterButtons(field, value, isOfSystem = false) {
  if (!field || value?.length > MAX_VALUE_CHARS) return [];
  const isAbsent = value === null;
  const has = quotedName(field) + (isAbsent ? ":*" : `:=${quotedValue(value)}`);
  const including = isAbsent ? `NOT ${has}` : has;
  const excluding = isAbsent ? has : `NOT ${has}`;
  const subject = isAbsent ? `records without ${shortLine(field)}` : `${shortLine(field)}: ${shortLine(value)}`;
  const scope = isOfSystem ? { system: true } : {};
  const newSearch = { q: including, since: "", until: "", ...scope };
  return [
    iconButton("include", `Include ${subject}`, () => narrow(including, scope)),
    iconButton("exclude", `Exclude ${subject}`, () => narrow(excluding)),
    iconButton("search", `New search for ${subject}`, () => searchFor(newSearch)),
  ];
}

/** Add a condition that all matches must meet. */
function narrow(condition, scope = {}) {
  searchFor({ q: narrowed(typedQuery(), condition), ...scope });
}

/** Combine a query and a condition with AND. */
export function narrowed(query, condition) {
  const before = hasOuterOr(query) ? `(${query})` : query;
  return before ? `${before} ${condition}` : condition;
}

function hasOuterOr(query) {
  let depth = 0;
  for (const token of tokensOf(query)) {
    if (token === "(") depth += 1;
    else if (token === ")") depth -= 1;
    else if (depth === 0 && OR.test(token)) return true;
  }
  return false;
}
