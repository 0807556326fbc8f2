"""Stored records have these digests of their arguments. If one changes, a retry across a deploy raises `KeyReused`."""

import dataclasses
import functools
from datetime import date
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID

import pydantic
import pytest

from holdfast.core.once.arguments import ComparedArguments


class Line(pydantic.BaseModel):
    price: Any
    note: str = ""
    tags: list[str] = pydantic.Field(default_factory=list)
    trace: Any = pydantic.Field(default_factory=object, exclude=True)
    parent: Any = pydantic.Field(None, exclude=True)


class Open(pydantic.BaseModel, extra="allow"):
    size: int = pydantic.Field(1, alias="Size")

    @pydantic.computed_field
    def double(self) -> int:
        return 2 * self.size


class Span(pydantic.BaseModel):
    value: Any


@dataclasses.dataclass
class Parcel:
    content: Any
    weight: float = 0.5


def with_back_reference():
    lines = [Line(price=1), Line(price=2)]
    lines[1].parent = lines
    return lines


SHAPES = {
    "scalars": [0, -7, 2**70, True, None, 'é"\n', "\ud83d\ude00", 0.1, 1.0, float("inf"), Decimal("9.990")],
    "other values": [b"\0", UUID(int=4), date(2020, 1, 2), Parcel((1, [2]))],
    "dicts": [{"b": 1, "a b": [], "é": {"a": None}}, {}, {2: "x", 1.5: Parcel(1)}],
    "lines": [Line(price=Decimal("1.50")), Line(price=2, note="n", tags=["t"]), Line(price=None, trace="mine")],
    "mixed classes": [Line(price=1), Parcel(Line(price=2)), [Line(price=3)], 4, Line(price=Parcel(5, 2))],
    "extras": [Open(Size=2, colour="red"), Open(size=5), Open(), Open(colour="blue", double=1)],
    "secrets, sets and paths": [Span(value=pydantic.SecretStr("s")), Span(value={3, 1}), PurePosixPath("/a")],
    "what only pydantic can dump": [Span(value=1), Span(value=3j), Span(value=[2, 1j]), Span(value="")],
    "a back reference": with_back_reference(),
}

# The plain digest, the whole digest, and the digest in the outline, as holdfast 0.7.0 has written them.
STORED = {
    "scalars": ("2e28fb1d7d007104fc4cb2bf", "", "eCSLE8pKHh7PrM0F"),
    "other values": ("da81c710f06c5311940c8704", "4ec9c73b1ffaeff9b87f6594", "OJDNaPuQaGxgC5WK"),
    "dicts": ("101dc2aaa8e46e209b3ac92b", "efdeaa431615d8109292918a", "_TuJQDNrc0oprDU4"),
    "lines": ("3b997422e87b597d607f6c54", "836882042e6f2b59fc82ce6e", "HwJoAi-pndkx9yA2"),
    "mixed classes": ("eb7136288fb09eca4f2c65a6", "51852c9df05821bd1f87c955", "_7j6wCJlnU_EQWtO"),
    "extras": ("6c953e445b55f2757ec095db", "7d7343b48924b8f6abbcee5e", "pbr1omgm0yHQqlAl"),
    "secrets, sets and paths": ("0fb3ead83a7e8038733b906e", "b8d6312757cb28798a20dd07", "D7Pq2Dp-gDhzO5Bu"),
    "what only pydantic can dump": ("c5b6dda1669af6bca6c7ab69", "2c429e62c4ad2c7a7814b622", "xbbdoWaa9rymx6tp"),
    "a back reference": ("b4d01031baa82a5a971cfd51", "451b202c75ca907b21bbdbd7", "EfXPRfGV_0YzdRHm"),
}


def digests_of(value):
    compared = ComparedArguments(None, functools.partial(lambda order: None, value))
    outline, _, whole = compared.record_owner("").removeprefix(" fields#").partition(" arguments#")
    return compared.plain_digest.decode(), whole, outline.partition(",")[0]


@pytest.mark.parametrize("shape", SHAPES)
def test_the_digests_are_those_of_stored_records(shape):
    assert digests_of(SHAPES[shape]) == STORED[shape]
