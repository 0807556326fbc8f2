"""Collects the answers to the questions of `holdfast choose`, from options or at the terminal."""

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from ..choose.question import NOTHING, Question, with_defaults
from .parameters import Parsed, list_option
from .streams import is_terminal


def as_options[F: Callable[..., Any]](questions: Sequence[Question]) -> Callable[[F], F]:
    """Return a decorator that adds an option for each question. The command gets None for those that are not given."""

    def decorate(command: F) -> F:
        for question in reversed(questions):
            option = list_option if question.multiple else click.option
            add = option(question.flag, type=Parsed(question.parse), metavar=_metavar(question), help=_help(question))
            command = add(command)
        return command

    return decorate


def _metavar(question: Question) -> str:
    if not question.choices:
        return "N"
    if question.multiple:
        return "a,b"
    values = "|".join(question.choices)
    return values if len(values) < 30 else "NAME"


def _help(question: Question) -> str:
    """Return the question, what each answer means, and the default."""
    meanings = {} if set(question.choices) == {"yes", "no"} else dict(question.choices)
    if question.multiple:
        meanings[NOTHING] = "none of these"
    text = question.text
    if meanings:
        known = "; ".join(f"{value}: {meaning}" for value, meaning in meanings.items())
        text += f" {known}."
    if question.default is not None:
        text += f"  [default: {question.format(question.default)}]"
    return text


def all_answers(questions: Sequence[Question], options: Mapping[str, Any]) -> dict[str, Any]:
    """Return all answers by name. If no option has one, ask at the terminal, if there is one.

    The others get their defaults. Raises `Misuse` if a required answer is missing.
    """
    given = {name: value for name, value in options.items() if value is not None}
    if not given and at_a_terminal():
        given = {question.name: asked(question) for question in questions if question.interactive}
    return with_defaults(questions, given)


def at_a_terminal() -> bool:
    return is_terminal(sys.stdin) and is_terminal(sys.stderr)


def asked(question: Question) -> Any:
    """Ask until the answer is valid, and return it."""

    click.echo(f"\n{question.text}", err=True)
    width = max(map(len, question.choices), default=0)
    for value, meaning in question.choices.items():
        click.echo(f"  {value:{width}}  {meaning}", err=True)
    default = None if question.default is None else question.format(question.default)
    more = "  one or more, separated by commas" if question.multiple else " "
    return click.prompt(more, default=default, type=Parsed(question.parse), err=True, prompt_suffix="> ")
