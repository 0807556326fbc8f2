"""Keys, placeholders and results beyond their limits are noticed early, and described in the caller's terms."""

import dataclasses

import pytest

import holdfast
from holdfast.core.once import BEGUN, lengths, results
from holdfast.errors import Misuse, NoResult
from holdfast.model import LAST_RUN, MAX_NAME_BYTES


@dataclasses.dataclass
class Page:
    rows: list


@pytest.fixture
def client():
    with holdfast.connect("memory://") as client:
        yield client


def endless():
    """Return a list that takes little memory, but whose text would have terabytes."""
    rows = ["row"]
    for _ in range(4):
        rows = [rows] * 1000
    return rows


def test_the_limits_leave_room_for_the_prefixes_of_the_records():
    assert lengths.MOST_KEY_BYTES + len(BEGUN) == lengths.MOST_PERIOD_NAME_BYTES + len(LAST_RUN) == MAX_NAME_BYTES


def test_the_longest_keys_work(client):
    assert client.once("é" * 253, at_most_once=True).call(int) == 0
    assert client.once_per("n" * 507, 3600).call(int) == 0


@pytest.mark.parametrize(
    ("key", "finding"),
    [
        ("k" * 507, "507: 'kkk"),
        ("é" * 300, "600: 'ééé"),
        (("order", "x" * 504), "510: 'order:xxx"),
        (("order", ":" * 251), "508: 'order:"),
        ("k" * 20_000, "more than 10,000"),
        (("order", ":" * 20_000), "more than 10,000"),
        ("", "0: ''$"),
    ],
    ids=range(7),
)
def test_a_key_is_refused_at_once_with_its_own_length(client, key, finding):
    with pytest.raises(Misuse, match=f"^a key must be 1 to 506 bytes long in UTF-8, but this one has {finding}"):
        client.once(key)


def test_the_name_of_a_periodic_job_is_refused_with_its_own_length(client):
    with pytest.raises(Misuse, match=r"1 to 507 bytes .* has 508: 'nnn"):
        client.once_per("n" * 508, 3600)


def test_a_filled_key_is_refused_with_its_template(client):
    @client.once("order:{number}")
    def book(number):
        raise AssertionError

    @client.once_per("report:{team}", 3600)
    def report(team):
        raise AssertionError

    with pytest.raises(Misuse, match=r"506 bytes .* for 'order:\{number\}' has 510: 'order:xxx"):
        book("x" * 504)
    with pytest.raises(Misuse, match=r"507 bytes .* for 'report:\{team\}' has 508: 'report:xxx"):
        report("x" * 501)
    with pytest.raises(Misuse, match=r"the value for \{number\} alone has more than 10,000"):
        book(endless())


def test_a_placeholder_may_cut_a_long_text_short(client):
    @client.once("title:{title:.5}")
    def publish(title):
        return len(title)

    assert publish("t" * 20_000) == 20_000


@pytest.mark.parametrize("wrap", [list, Page, lambda rows: {"page": Page(rows)}], ids=["json", "typed", "mixed"])
def test_a_huge_result_is_not_written_out_and_its_run_counts(client, caplog, wrap):
    result = wrap(endless())
    is_returned = client.once("export").call(lambda: result) is result  # a failed assertion would print the result
    assert is_returned
    assert "more bytes than the 262,144 that this engine keeps" in caplog.text
    with pytest.raises(NoResult):
        client.once("export").call(int)


@pytest.mark.parametrize("result", [[0] * 50, {"": [[], ""]}, "x" * 50, Page([b"", "", None, {1: (2,)}])], ids=range(4))
def test_a_result_that_just_fits_is_stored(result):
    def encode(most_bytes):
        return results.encode("key", result, digest=b"", serializer=None, most_bytes=most_bytes)

    payload, _ = encode(results.MOST_BYTES)
    size = len(payload.removeprefix(b"#:typed:"))
    assert encode(size) == (payload, "")
    assert encode(size - 1)[0] == b""
