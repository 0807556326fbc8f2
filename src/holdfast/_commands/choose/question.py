"""A question of `holdfast choose`. Its option, its prompt and its documentation come from one definition."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any

from ...errors import Misuse


@dataclass(frozen=True, slots=True)
class Question:
    """A question of the command `holdfast choose`, which a user answers by a flag or at the terminal.

    ``choices`` maps each possible answer to its meaning. Without choices, the answer is a number from ``least`` to
    ``most``. With ``multiple``, a user may give several choices. If ``default`` is None, the user has to answer. A
    question that is not ``interactive`` can only be answered by its flag.
    """

    name: str
    text: str
    choices: Mapping[str, str] = field(default_factory=dict[str, str])
    default: Any = None
    multiple: bool = False
    whole: bool = False
    least: float = 0.0
    most: float = 1e9
    interactive: bool = True

    @property
    def flag(self) -> str:
        """The option, such as ``--hold-ms`` for ``hold_ms``."""
        return "--" + self.name.replace("_", "-")

    def parse(self, text: str) -> Any:
        """Parse an answer. Raises `Misuse`, which lists the valid ones."""
        if not self.choices:
            return self._number(text)
        words = [word.strip() for word in text.split(",")] if self.multiple else [text.strip()]
        for word in words:
            if word not in self.choices and not (self.multiple and word == NOTHING):
                known = [*self.choices, *[NOTHING] * self.multiple]
                raise Misuse(f"{word!r} is not one of the valid answers; choose from: {', '.join(known)}")
        return frozenset(words) - {NOTHING} if self.multiple else words[0]

    def _number(self, text: str) -> float:
        try:
            number = int(text) if self.whole else float(text)
        except ValueError:
            raise Misuse(f"the answer must be a {'whole ' * self.whole}number, not {text!r}") from None
        if not self.least <= number <= self.most or not math.isfinite(number):
            raise Misuse(f"the answer must be from {self.least:g} to {self.most:g}, not {text}")
        return number

    def format(self, answer: Any) -> str:
        """Return an answer as a user would type it: "5" for 5.0."""
        if self.multiple:
            return ",".join(choice for choice in self.choices if choice in answer) or NOTHING
        return answer if isinstance(answer, str) else f"{answer:g}"


NOTHING = "nothing"


def ask(*args: Any, **options: Any) -> Any:
    """Return a field of a dataclass of answers. The arguments are those of `Question` that follow its name."""
    return field(metadata={"question": Question("", *args, **options)})


def questions_of(answers: Any) -> tuple[Question, ...]:
    """Return the questions that the fields of a dataclass `ask`."""
    return tuple(replace(attribute.metadata["question"], name=attribute.name) for attribute in fields(answers))


def as_flags(answers: Any) -> dict[str, str]:
    """Return the answers as options without their dashes, such as ``{"hold-ms": "5"}``."""
    return {question.flag[2:]: question.format(getattr(answers, question.name)) for question in questions_of(answers)}


def with_defaults(questions: Sequence[Question], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``given`` answers and the defaults of the others. Raises `Misuse` if one has neither."""
    missing = [question for question in questions if question.default is None and question.name not in given]
    if missing:
        needed = (f"{question.flag} {'|'.join(question.choices) or 'N'} ({question.text})" for question in missing)
        raise Misuse(
            f"a required flag is missing: add {' and '.join(needed)}; all other flags have defaults (see --help)"
        )
    return {question.name: given.get(question.name, question.default) for question in questions}
