"""Collects the answers to the questions of `holdfast choose`, from options or at the terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import click

from ...errors import Misuse
from ..choose.question import NOTHING, Question, with_defaults
from .parameters import ParamType, list_option
from .streams import is_terminal


class AnswerType(ParamType[Any]):
    """The type of the option that answers ``question``."""

    def __init__(self, question: Question) -> None:
        self.question = question
        self.name = question.name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self.question.parse(value)
        except Misuse as wrong:
            self.fail(str(wrong), param, ctx)


def as_options(questions: Sequence[Question]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that adds an option for each question. The command gets the answers in the dict ``given``."""

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        names = [question.name for question in questions]

        def with_given(**options: Any) -> Any:
            given = {name: value for name in names if (value := options.pop(name)) is not None}
            return command(given=given, **options)

        with_given.__click_params__ = getattr(command, "__click_params__", [])  # type: ignore[attr-defined]
        decorated: Callable[..., Any] = with_given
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
            decorated = option(
                question.flag, question.name, type=AnswerType(question), metavar=metavar, help=text
            )(decorated)  # fmt: skip
        return decorated

    return decorate


def all_answers(questions: Sequence[Question], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return all answers by name. If none is ``given``, ask at the terminal, if there is one.

    The others get their defaults. Raises `Misuse` if a required answer is missing.
    """
    if not given and at_a_terminal():
        given = {question.name: asked(question) for question in questions if question.interactive}
    return with_defaults(questions, given)


def at_a_terminal() -> bool:
    return is_terminal(sys.stdin) and is_terminal(sys.stderr)


def asked(question: Question) -> Any:
    """Ask until the answer is valid, and return it."""

    def parsed(text: str) -> Any:
        try:
            return question.parse(text)
        except Misuse as wrong:
            raise click.BadParameter(str(wrong)) from None

    click.echo(f"\n{question.text}", err=True)
    width = max(map(len, question.choices), default=0)
    for value, meaning in question.choices.items():
        click.echo(f"  {value:{width}}  {meaning}", err=True)
    default = None if question.default is None else question.format(question.default)
    more = "  one or more, separated by commas" if question.multiple else " "
    return click.prompt(more, default=default, value_proc=parsed, err=True, prompt_suffix="> ")
