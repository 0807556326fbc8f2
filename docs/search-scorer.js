// The ranks of search results: a page's title, an object with exactly the name, headings, parts of names, and then text.
// The pages for contributors come last.
var Scorer = {
  objNameMatch: 20,
  objPartialMatch: 6,
  objPrio: { 0: -1 }, // A module comes after the names in it.
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
  pageTitle: 30,
  score: ([page, title, anchor, , score]) => {
    const query = new URLSearchParams(location.search).get("q") ?? "";
    // Sphinx treats words of under three characters as optional, so "Redis 锁" finds every page on Redis.
    const { docnames, terms, titleterms } = Search._index;
    const onPage = (word) => [terms[word], titleterms[word]].flat().includes(docnames.indexOf(page));
    const chineseWords = splitQuery(query).filter((word) => /\p{Script=Han}/u.test(word));
    if (!chineseWords.every(onPage)) return score - Scorer.objNameMatch;
    // Sphinx ranks by the best single word, so every `release` would match `Lease.release` equally well.
    const dotted = (text) => `.${splitQuery(text.toLowerCase()).join(".")}`;
    if (dotted(title).endsWith(dotted(query))) score += 1;
    const isForContributors = /^(CONTRIBUTING|tests\/|docs\/project\/(?!releases|guarantees))/.test(page);
    if (isForContributors) return score - 2 * Scorer.pageTitle;
    const placeInTitle = anchor ? -1 : `${dotted(title)}.`.indexOf(`${dotted(query)}.`);
    if (placeInTitle >= 0) {
      const isGuide = !/\/(reference|measured)\//.test(page);
      return Scorer.pageTitle + (isGuide ? 2 : 0) + (placeInTitle === 0 ? 1 : 0);
    }
    // Among equals, the blocking API comes before its twins and substitutes, and the manual before the changelog.
    const secondary = ["CHANGELOG", "docs/reference/compat"].includes(page) || title.startsWith("holdfast.aio.");
    return secondary ? score - 0.5 : score;
  },
};
