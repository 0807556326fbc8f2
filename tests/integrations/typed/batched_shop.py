"""A sale in batches, as a user writes it. Type checkers follow the types from the function to its caller."""

# pyright: strict, reportUnnecessaryTypeIgnoreComment=true

from collections.abc import Sequence
from dataclasses import dataclass
from typing import assert_type

import holdfast
from holdfast import aio

hf = holdfast.connect()
ahf = aio.connect()


@dataclass
class Order:
    units: int


class Receipt: ...


class SoldOut(Exception): ...


def sell_all(lease: holdfast.Lease, orders: tuple[Order, ...], product: str) -> list[Receipt | SoldOut]:
    return [Receipt() if order.units else SoldOut() for order in orders]


async def async_sell_all(lease: aio.Lease, orders: tuple[Order, ...], product: str) -> list[Receipt | SoldOut]:
    return [Receipt() if order.units else SoldOut() for order in orders]


@hf.batched("stock:{product}")
def sell(lease: holdfast.Lease, orders: Sequence[Order], product: str) -> list[Receipt | SoldOut]:
    return [Receipt() if order.units else SoldOut() for order in orders]


@ahf.batched("stock:{product}")
async def async_sell(lease: aio.Lease, orders: Sequence[Order], product: str) -> list[Receipt | SoldOut]:
    return [Receipt() if order.units else SoldOut() for order in orders]


@hf.batched("count")
def count(lease: holdfast.Lease, orders: tuple[Order, ...]) -> list[int]:
    return [order.units for order in orders]


def buy() -> None:
    assert_type(sell(Order(1), "tea"), Receipt)
    assert_type(sell(Order(1), product="tea"), Receipt)
    assert_type(hf.batched("stock").call(sell_all, Order(1), "tea"), Receipt)
    assert_type(count(Order(1)), int)


async def async_buy() -> None:
    assert_type(await async_sell(Order(1), "tea"), Receipt)
    assert_type(await ahf.batched("stock").call(async_sell_all, Order(1), product="tea"), Receipt)


async def mistakes() -> None:
    """Both checkers report a comment that ignores no error."""
    sell("no order", "tea")  # type: ignore[arg-type]
    sell(Order(1), 7)  # type: ignore[arg-type]
    await async_sell("no order", "tea")  # type: ignore[arg-type]
    hf.batched("stock").call(sell_all, "no order", "tea")  # type: ignore[misc]
    hf.batched("stock").call(sell_all, Order(1), 7)  # type: ignore[arg-type]
    hf.batched("stock").call(async_sell_all, Order(1), "tea")  # type: ignore[arg-type]
    await ahf.batched("stock").call(async_sell_all, "no order", "tea")  # type: ignore[misc]
