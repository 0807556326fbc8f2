"""The audit. It compares the shop's tables with what the customers were told and what the payment provider booked."""

from collections import Counter
from dataclasses import dataclass


@dataclass
class Books:
    """What each party knows after the last night."""

    supply: dict[int, int]
    """Each item's stock before the sale."""
    orders: dict[str, tuple[int, str]]
    """The item and the state of each order in the database."""
    told: set[tuple[str, str]]
    """Each answer that a customer got: the order, and its state."""
    charges: list[dict]


MAY_END_AS = {
    "unpaid": {"shipped", "sold out", "cancelled"},
    "paid": {"shipped", "sold out"},
    "shipped": {"shipped"},
    "sold out": {"sold out"},
    "cancelled": {"cancelled"},
}


def audit(books: Books) -> dict[str, int]:
    """Count each kind of error."""
    state = {key: state for key, (_, state) in books.orders.items()}
    shipped = {key for key in state if state[key] == "shipped"}
    sold = Counter(books.orders[key][0] for key in shipped)
    charged = Counter(charge["order"] for charge in books.charges)  # a refund does not excuse a second charge
    kept = {charge["order"] for charge in books.charges if not charge["refunded"]}
    broken_word = {key for key, answer in books.told if state.get(key) not in MAY_END_AS[answer]}
    return {
        "orders charged twice": sum(count > 1 for count in charged.values()),
        "orders lost": len(broken_word | (kept - shipped)),
        "orders shipped unpaid": len(shipped - kept),
        "items oversold": sum(sold[item] > supply for item, supply in books.supply.items()),
        "orders refused in spite of stock": sum(
            state == "sold out" and sold[item] < books.supply[item] for item, state in books.orders.values()
        ),
    }
