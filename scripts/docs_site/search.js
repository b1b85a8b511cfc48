// The excerpts in the results are fetched from the pages, which browsers forbid for local files.
DOCUMENTATION_OPTIONS.SHOW_SEARCH_SUMMARY = location.protocol !== "file:";

// The weights of the search. Sphinx reads them from a global variable with this name.
var Scorer = {
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  // Objects are configuration keys and Python names. For a common word, a guide with that title comes before them.
  objNameMatch: 12,
  objPartialMatch: 4,
  objPrio: {},
  objPrioDefault: 0,

  score([page, _title, _anchor, _description, score, _file, kind]) {
    // Most readers want to know how it works today, so history and source files come last.
    if (/^(CHANGELOG|docs\/understand\/adr\/|files\/)/.test(page)) {
      return score / 4;
    }
    // A heading or an object with that name comes before a page that merely has the words.
    return kind === "text" ? score * 0.7 : score;
  },
};
