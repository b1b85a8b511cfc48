// Result excerpts are fetched from the pages, which browsers do not allow for local files.
// biome-ignore lint/correctness/noUndeclaredVariables: Sphinx defines it.
DOCUMENTATION_OPTIONS.SHOW_SEARCH_SUMMARY = location.protocol !== "file:";

// Search ranking weights.
// biome-ignore lint/correctness/noUnusedVariables: Sphinx looks for a global variable with this name.
var Scorer = {
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  // Objects are configuration keys and Python names. Rank them below guides whose title matches.
  objNameMatch: 12,
  objPartialMatch: 4,
  objPrio: {},
  objPrioDefault: 0,

  score([page, _title, _anchor, _description, score, _file, kind]) {
    // Most readers are looking for the manual, so rank the changelog, decision records and source files last.
    if (/^(CHANGELOG|docs\/internals\/adr\/|files\/)/.test(page)) {
      return score / 4;
    }
    // Rank heading and object matches above matches in body text.
    return kind === "text" ? score * 0.7 : score;
  },
};
