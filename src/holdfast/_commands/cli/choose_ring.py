"""The output of `holdfast choose ring`."""

from typing import Any

import click

from ..choose.question import as_flags
from ..choose.rings import RingAdvice, RingCandidate, criteria
from .choice_output import choice_as_dict, show_answers, show_json, show_nothing_left, show_reasons, show_refused
from .output import show_table, show_text


def title(candidate: RingCandidate) -> str:
    return candidate.algorithm.title


def show(advice: RingAdvice) -> None:
    """Print the recommended algorithm, the reasons, and a comparison with the others."""
    best = advice.choice.best
    if best is None:
        show_nothing_left(advice.choice, title)
        return
    show_text(f"{best.algorithm.title}: good for {best.algorithm.good_for}\n")
    click.echo(f"  ring = {best.algorithm.code_for(advice.answers.nodes)}")
    show_reasons(advice.choice, criteria(advice.answers), title)
    if best.algorithm.note:
        show_text(f"Note: {best.algorithm.note}")
    click.echo()
    show_table(side_by_side(advice))
    show_refused(advice.choice, title)
    show_answers(advice.answers)
    show_text(f"Figures of {advice.measured.nodes:,} nodes: {advice.measured.source}")


def side_by_side(advice: RingAdvice) -> Any:
    """Return a table that compares the suitable algorithms by speed, memory and balance."""
    from .tables import plain_table

    head = ["", "one, ns", "in a batch, ns", "bytes/node", "build ms", "change ms", "busiest", "moved", "needlessly"]
    table = plain_table(*head, numbers=head[1:])
    for placed in advice.choice.ranked:
        figures = placed.candidate.figures
        if figures is None:
            table.add_row(title(placed.candidate), *["–"] * (len(head) - 1))
            continue
        measured = (figures.one_ns, figures.batch_ns, figures.bytes_per_node, figures.build_ms, figures.change_ms)
        cells = [f"{value:,.3g}" if value < 1000 else f"{value:,.0f}" for value in measured]
        times = ["–" if value is None else f"{value:.3g} ×" for value in (figures.excess, figures.moved)]
        table.add_row(title(placed.candidate), *cells, *times, f"{figures.strays:.0%}")
    return table


def print_json(advice: RingAdvice) -> None:

    def about(candidate: RingCandidate) -> dict[str, Any]:
        return {
            "title": candidate.algorithm.title,
            "algorithm": candidate.algorithm.algorithm,
            "code": candidate.algorithm.code_for(advice.answers.nodes),
            "figures": None if candidate.figures is None else candidate.figures._asdict(),
        }

    best = advice.choice.best
    document = {
        "asked": as_flags(advice.answers),
        **choice_as_dict(advice.choice, lambda candidate: candidate.algorithm.key, about),
        "mind": [best.algorithm.note] if best and best.algorithm.note else [],
        "nodes": advice.measured.nodes,
        "source": str(advice.measured.source),
    }
    show_json(document)
