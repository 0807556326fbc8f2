"""The output that `holdfast choose lock` and `holdfast choose ring` share: the reasons for a recommendation."""

import json
from collections.abc import Callable, Sequence
from typing import Any

import click

from ..choose.choice import Criterion, RankedChoice
from ..choose.question import as_flags
from .output import printable, show_text


def show_reasons[C](choice: RankedChoice[C], criteria: Sequence[Criterion[C]], title: Callable[[C], str]) -> None:
    """Print the reasons for the recommendation, and name the runner-up."""
    best = choice.best
    assert best is not None
    others = len(choice.ranked) - 1
    show_text(
        "\nWhy: it meets all requirements" + (", and is the best by:" if others else "; no other candidate does.")
    )
    if others:
        for criterion in criteria:
            show_text(f"  {criterion.title}: {criterion.format_figure(best)}")
        if any(criterion.tolerance > 1 for criterion in criteria):
            show_text("  (small differences between measured figures are ignored, see holdfast choose --help)")
    if runner_up := choice.runner_up:
        show_text(f"Runner-up: {title(runner_up.candidate)} ({runner_up.behind})")


def show_refused[C](choice: RankedChoice[C], title: Callable[[C], str]) -> None:
    """Print each refused candidate with the requirements that it fails."""
    if choice.refused:
        show_text("\nRuled out:")
        for refused in choice.refused:
            show_text(f"  {title(refused.candidate)}: {'; '.join(refused.reasons)}")


def show_nothing_left[C](choice: RankedChoice[C], title: Callable[[C], str]) -> None:
    """Say that nothing meets all requirements, and list what comes closest."""
    show_text("Nothing meets all requirements. The closest:")
    fewest = len(choice.refused[0].reasons)
    for refused in choice.refused:
        if len(refused.reasons) == fewest:
            show_text(f"  {title(refused.candidate)}: {'; '.join(refused.reasons)}")
    show_text("Relax a requirement, and try again.")


def show_answers(answers: Any) -> None:
    """Print the answers as flags that give the same recommendation."""
    flags = " ".join(f"--{flag} {value}" for flag, value in as_flags(answers).items())
    show_text("\n" + printable(f"Answers: {flags}"))


def choice_as_dict[C](
    choice: RankedChoice[C], key: Callable[[C], str], about: Callable[[C], dict[str, Any]]
) -> dict[str, Any]:
    """Return a ranking for JSON. ``key`` gives a candidate's name, and ``about`` its other fields."""

    placed = [
        {"key": key(ranked.candidate), "behind": ranked.behind, **about(ranked.candidate)} for ranked in choice.ranked
    ]
    refused = [
        {"key": key(entry.candidate), "reasons": entry.reasons, **about(entry.candidate)} for entry in choice.refused
    ]
    return {
        "best": placed[0]["key"] if placed else None,
        "runner_up": placed[1]["key"] if len(placed) > 1 else None,
        "criteria": list(choice.criteria),
        "candidates": placed,
        "ruled_out": refused,
    }


def show_json(document: object) -> None:
    """Print a JSON document. It is ASCII, because JSON must be UTF-8, and stdout may have another encoding."""
    click.echo(json.dumps(document, indent=2))
