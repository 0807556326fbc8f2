"""Small weights leave a ring's nodes with few points. The ring warns, and its advice works."""

import re
from collections import Counter

import pytest

from holdfast.errors import Misuse
from holdfast.placement import HashRing, Maglev, Placement, Rendezvous, ring

NAMES = [f"n{number}" for number in range(100)]
WARNING = "spreads keys unevenly with such small weights"


@pytest.fixture(autouse=True)
def _forget_warnings() -> None:
    ring.warn_of_small_weights.cache_clear()


def fullest(placement: Placement) -> float:
    """Return the keys of the fullest node, as a multiple of the mean."""
    return max(Counter(placement.locate(range(40_000))).values()) * len(placement) / 40_000


def test_a_lopsided_ring_warns_once_and_names_the_points_that_even_it_out(caplog: pytest.LogCaptureFixture) -> None:
    nodes = dict.fromkeys(NAMES, 0.01)
    assert fullest(HashRing(nodes)) > 2.5
    HashRing(nodes)
    (message,) = caplog.messages
    assert "pass points=16000. If the ring already places data, that change moves keys" in message
    ring.warn_of_small_weights.cache_clear()
    assert fullest(HashRing(nodes, points=16000)) < 1.3
    assert len(caplog.messages) == 1


@pytest.mark.parametrize("way", ["add_node", "set_weight", "from_dict"])
def test_a_ring_warns_however_it_got_its_weights(way: str, caplog: pytest.LogCaptureFixture) -> None:
    weights = {name: 0.01 + number / 1000 for number, name in enumerate(NAMES[:10])}
    made = HashRing(list(weights) if way == "set_weight" else [])
    if way == "from_dict":
        HashRing.from_dict(made.to_dict() | {"nodes": {name: {"weight": 0.01} for name in weights}})
    else:
        for name, weight in weights.items():
            getattr(made, way)(name, weight)
    assert caplog.text.count(WARNING) == 1


@pytest.mark.parametrize(
    ("nodes", "points"),
    [({"a": 1, "canary": 0.01}, 160), ({"only": 0.01}, 160), ({"a": 0.5, "b": 0.5}, 160), ({"a": 1, "b": 1}, 1)],
)
def test_a_canary_and_few_points_by_choice_get_no_warning(
    nodes: dict[str, float], points: int, caplog: pytest.LogCaptureFixture
) -> None:
    HashRing(nodes, points=points)
    assert caplog.messages == []


def test_the_advice_stays_within_the_limits_of_a_ring(caplog: pytest.LogCaptureFixture) -> None:
    HashRing(dict.fromkeys(NAMES, 1e-6))
    (factor,) = re.findall(r"multiply all weights by (\d+)", caplog.text)
    assert fullest(HashRing(dict.fromkeys(NAMES, 1e-6 * int(factor)))) < 1.3
    for nodes in ({"a": 5e-324, "b": 5e-324}, {"a": 1e-5, "b": 1e-5, "c": 10}):
        ring.warn_of_small_weights.cache_clear()
        caplog.clear()
        HashRing(nodes)
        assert "use Rendezvous or Maglev" in caplog.text


@pytest.mark.parametrize("algorithm", [Rendezvous, Maglev])
def test_the_other_algorithms_are_even_with_small_weights(algorithm: type[Placement]) -> None:
    assert fullest(algorithm(dict.fromkeys(NAMES[:20], 0.001))) < 1.1


@pytest.mark.parametrize("nodes", [{"a": 1e6}, dict.fromkeys(NAMES, 5000)])
def test_advice_to_scale_weights_down_says_that_keys_move(nodes: dict[str, float]) -> None:
    with pytest.raises(Misuse, match="moves keys"):
        HashRing(nodes)
