// The text in the query box, which the user may have edited since the last search.

import { $ } from "./text.js";

// A selected value can contain line breaks, which <input> strips, so these symbols are displayed instead.
const BREAK_SYMBOLS = [["\n", "␊"], ["\r", "␍"]];

let shownQuery = "";

export function showQuery(query) {
  shownQuery = query;
  $("query").value = BREAK_SYMBOLS.reduce((text, [character, symbol]) => text.replaceAll(character, symbol), query);
}

export function typedQuery() {
  let query = $("query").value;
  for (const [character, symbol] of BREAK_SYMBOLS) {
    if (shownQuery.includes(character)) query = query.replaceAll(symbol, character);
  }
  return query.trim() ? query : "";
}
