"""Collects the answers to the questions of `holdfast choose`, from options or at the terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from ..choose.question import NOTHING, Question, with_defaults
from .parameters import F, Parsed, list_option
from .streams import is_terminal


def as_options(questions: Sequence[Question]) -> Callable[[F], F]:
    """Return a decorator that adds an option for each question. The command gets None for those that are not given."""

    def decorate(command: F) -> F:
        for question in reversed(questions):
            values = "|".join(question.choices)
            metavar = "N" if not values else "a,b" if question.multiple else values if len(values) < 30 else "NAME"
            meanings = {} if set(question.choices) == {"yes", "no"} else dict(question.choices)
            if question.multiple:
                meanings[NOTHING] = "none of these"
            known = "; ".join(f"{value}: {meaning}" for value, meaning in meanings.items())
            default = "" if question.default is None else f"  [default: {question.format(question.default)}]"
            text = f"{question.text}{f' {known}.' if known else ''}{default}"
            option = list_option if question.multiple else click.option
            command = option(question.flag, type=Parsed(question.parse), metavar=metavar, help=text)(command)
        return command

    return decorate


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
