"""The pictures in the documentation are those that `python -m tools.pictures` draws now."""

from xml.etree import ElementTree

import pytest

from tools.pictures import DOCS, pictures

DRAWN = pictures()


@pytest.mark.parametrize("name", DRAWN)
def test_a_picture_is_as_it_would_be_drawn_now(name: str) -> None:
    ElementTree.fromstring(DRAWN[name])
    assert (DOCS / name).read_text("utf-8") == DRAWN[name], "draw them anew: python -m tools.pictures"
