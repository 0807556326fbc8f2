"""A Sphinx extension that lets the site's search find Chinese words.

Chinese has no spaces. Sphinx's own support cuts the pages with a dictionary, but does not cut the query, so it misses
terms that the dictionary lacks. Here both are cut into overlapping pairs of characters: 高可用 is 高可 and 可用.
"""

import re

from sphinx.application import Sphinx
from sphinx.search.en import SearchEnglish

HAN = r"[\u4e00-\u9fff]"


class EnglishAndChinese(SearchEnglish):
    """The English search, with Chinese characters and their pairs as further words."""

    js_splitter_code = r"""
var splitQuery = (query) => {
  const pairs = (run) => Array.from(run.slice(1), (second, index) => run[index] + second).join(" ");
  query = query.replace(/\bhf\./g, "client."); // The manual calls its client hf, so people search for hf.lock.
  return query.replace(/HAN+/g, (run) => ` ${pairs(run) || run} `).match(/[\p{L}\p{N}_]+/gu) || [];
};
""".replace("HAN", HAN)

    def split(self, input: str) -> list[str]:
        pairs = re.findall(f"(?=({HAN}{HAN}))", input)
        return [*super().split(re.sub(HAN, r" \g<0> ", input)), *pairs]


def setup(app: Sphinx) -> dict[str, bool]:
    app.add_search_language(EnglishAndChinese)
    return {"parallel_read_safe": True}
