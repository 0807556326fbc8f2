"""Checks that each item of ``batched`` runs at most once, and that its caller gets that run's outcome.

A run fails if:

- an item is in two batches, in a batch of other work, or in one that is larger than its ``max_size``;
- an item runs although its caller got `AcquireTimeout`, or begins to run after its caller has left;
- a caller gets anything but the outcome of its own item, or a result although its item has not run;
- a caller is answered before the release of its batch's lease has returned or failed;
- a batch has the same claim as another batch or a plain holder;
- a caller whose process is alive has no answer at the end of the run.

No fault excuses these, since they depend only on the client. The check reads these events, besides ``own``:

- ``submits``: a caller submits the item ``id`` for some ``work``, with a ``max_size``.
- ``batch``: the function of that ``work`` is called with ``items``, under the acquisition ``id`` of a ``claim``.
- ``batch_ends``: the function has ended. ``due`` has the outcome that each item's caller should get.
- ``release_ends``: the release of a ``claim`` has returned or failed.
- ``answered``: the caller of ``id`` has got an ``outcome``. With `LeaseLost`, ``result`` is that of the error.
"""

from collections import Counter
from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

REFUSALS = ("AcquireTimeout", "TooManyWaiters")
"""The errors that promise that an item has not run, and never will."""

CANCELLED = "Interrupted"

WITHOUT_BATCH = (*REFUSALS, "Unavailable", CANCELLED)
"""All that a caller can get if no batch has taken its item."""


def check(events: Sequence[Event]) -> Verdict:
    """Check each item and each batch of a run."""
    items = _Items(holders=Counter(event["claim"] for event in events if event["what"] == "own"))
    for event in events:
        items.follow(event)
    for id, submit in items.waiting.items():
        items.verdict.add("unanswered", f"the caller of {id} never got an answer", submit)
    return items.verdict


class _Items:
    """What has become of each item so far. ``holders`` is the number of holders of each claim in the whole run."""

    def __init__(self, holders: Counter[str]) -> None:
        self.verdict = Verdict("batches")
        self.waiting: dict[str, Event] = {}
        self._holders = holders
        self._answers: dict[str, Event] = {}
        self._batches: dict[str, Event] = {}
        self._due: dict[str, str] = {}
        self._released: set[str] = set()

    def follow(self, event: Event) -> None:
        match event["what"]:
            case "submits":
                self.waiting[event["id"]] = event
            case "batch":
                self._check_batch(event)
            case "batch_ends":
                self._due |= event["due"]
            case "release_ends":
                self._released.add(event["claim"])
            case "answered":
                self._check_answer(event)
            case "killed":
                self.waiting = {id: submit for id, submit in self.waiting.items() if submit["who"] != event["who"]}
            case _:
                pass

    def _check_batch(self, batch: Event) -> None:
        add = self.verdict.add
        if (holders := self._holders[batch["claim"]]) > 1:
            add("shared claim", f"the claim of the batch {batch['id']} has had {holders} holders", batch)
        for id in batch["items"]:
            if earlier := self._batches.get(id):
                add("twice", f"{id} ran twice", earlier, batch)
            elif answer := self._answers.get(id):
                kind = "refused and ran" if answer["outcome"] in REFUSALS else "left and ran"
                add(kind, f"{id} began to run after its caller had got {answer['outcome']}", answer, batch)
            elif (submit := self.waiting[id])["work"] != batch["work"]:
                add("other work", f"{id} is for {submit['work']}, but ran in {batch['work']}", submit, batch)
            elif len(batch["items"]) > submit["max_size"]:
                add("too large", f"{id} ran in a batch of more than {submit['max_size']} items", submit, batch)
            self._batches[id] = batch

    def _check_answer(self, answer: Event) -> None:
        add = self.verdict.add
        id = answer["id"]
        outcome = answer["outcome"]
        self.verdict.checked += 1
        self._answers[id] = answer
        del self.waiting[id]
        batch = self._batches.get(id)
        if batch is None:
            if outcome not in WITHOUT_BATCH:
                add("never ran", f"the caller of {id} got {outcome}, but that item has not run", answer)
        elif outcome in REFUSALS:
            add("refused and ran", f"the caller of {id} got {outcome}, but that item has run", batch, answer)
        elif outcome != CANCELLED:
            if batch["claim"] not in self._released:
                add("before release", f"the caller of {id} was answered before its batch's release", batch, answer)
            due = self._due.get(id)
            got = answer.get("result", due) if outcome == "LeaseLost" else outcome
            if got != due:
                add("wrong outcome", f"the caller of {id} got {got} instead of {due}", batch, answer)
