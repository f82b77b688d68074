// Orders the results of the site's search. The generated pages have hundreds of short sections, which would outrank the guides.
// A section whose heading is the query, such as a command's, still comes first.
"use strict";

(() => {
  const GENERATED = /^reference\/(commands|options|command-line|metrics|findings)\.html/;
  const index = window.elasticlunr.Index.prototype;
  const search = index.search;

  index.search = function (query, options) {
    const rank = (result) => {
      if (result.doc.title.toLowerCase() === query.trim().toLowerCase()) return 0;
      return GENERATED.test(window.search.doc_urls[result.ref]) ? 2 : 1;
    };
    // The sort is stable, so the results of one rank keep their order by relevance.
    return search.call(this, query, options).sort((a, b) => rank(a) - rank(b));
  };
})();
