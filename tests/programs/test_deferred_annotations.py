"""Programs whose annotations name classes that do not exist yet, or that only type checkers import."""

from typing import TYPE_CHECKING

import pytest
from celery import Celery

from holdfast.integrations.celery import locked

if TYPE_CHECKING:
    from decimal import Decimal


def price(item: int, discount: Decimal | None = None) -> Decimal | int:
    return item * 2


@pytest.mark.parametrize(
    "call",
    [
        pytest.param(lambda hf: hf.lock("price:{item}")(price)(3), id="a lock"),
        pytest.param(lambda hf: hf.once("price:{item}", same_arguments=True)(price)(3), id="once"),
        pytest.param(lambda hf: hf.once("price", same_arguments=True).call(price, 3), id="once, called"),
    ],
)
def test_a_function_names_a_class_that_is_not_imported(hf, call):
    assert call(hf) == 6


def test_a_method_returns_its_own_class(hf):
    class Order:
        @hf.lock("order:{number}")
        def pay(self, number: int) -> Order:
            return self

    order = Order()
    assert order.pay(7) is order


def test_a_task_of_celery_names_a_class_that_is_not_imported(hf):
    with Celery(set_as_current=False) as app:
        assert app.task(locked(hf, "price:{item}")(price)).apply((3,)).get() == 6
