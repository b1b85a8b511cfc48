// Write conditions, and add them to the query. Only a node parses a query.

import { currentState, searchFor } from "./state.js";
import { iconButton, shortLine } from "./widgets.js";

// query/canonical.py quotes in the same way.
const SPECIAL_IN_NAME = /^[0-9/.-]|^_(?=exists_$)|[^\p{L}\p{N}_@./-]/gu;
const SPECIAL_IN_QUOTES = /["\\*]/g;
const TOKEN = /[()]|(?:"(?:[^"\\]|\\.)*"|\\.|\[[^\]]*\]|[^\s()"\\])+/gs;
const OR = /(?:^|["\]])OR(?:$|")/; // beside a quote or a range, it needs no space
const MAX_VALUE_CHARS = 2000; // a query has at most 4,096 characters

export const quotedName = (field) => field.replace(SPECIAL_IN_NAME, "\\$&");
export const quotedValue = (value) => `"${value.replace(SPECIAL_IN_QUOTES, "\\$&")}"`;
export const unquoted = (text) => text.replace(/\\(.)|"/gs, "$1");

/** Return the parentheses of a valid query, and the terms and operators between them. */
export const tokensOf = (query) => query.match(TOKEN) ?? [];

/**
 * Return the buttons that include the records with this value, exclude them, and search for nothing else.
 * null stands for the records without the field. There are no buttons if no query can name the value.
 * `isOfSystem` says that it may be from replicad's own records, which a search otherwise leaves out.
 */
export function filterButtons(field, value, isOfSystem = false) {
  if (!field || value?.length > MAX_VALUE_CHARS) return [];
  const isAbsent = value === null;
  const has = `${quotedName(field)}:${isAbsent ? "*" : quotedValue(value)}`;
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
  searchFor({ q: narrowed(currentState().q, condition), ...scope });
}

/** Return a query for those matches of another one that meet a condition. */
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
