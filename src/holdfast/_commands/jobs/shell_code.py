"""Prevents shell injection when an item replaces ``{}`` in a script.

In ``sh -c 'gzip {}'``, a file named ``$(reboot)`` must not be executed. So the item is passed in a variable. A script
that cannot be rewritten safely in this way accepts only items without special characters.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

SHELLS = frozenset({"sh", "bash", "dash", "ash", "ksh", "ksh93", "mksh", "yash", "zsh"})
OTHER_SHELLS = frozenset({"fish", "csh", "tcsh", "pwsh", "powershell", "cmd", "su", "runuser", "sg", "flock", "script"})
"""Programs that run the argument after ``-c`` as a script, perhaps not in sh's syntax. It cannot be rewritten."""

REMOTE = frozenset({"ssh", "rsh", "mosh"})
"""Commands that pass all their arguments to a shell on another machine."""

SSH_VALUE = re.compile(r"-[^-BbcDEeFIiJLlmOoPpQRSWw]*[BbcDEeFIiJLlmOoPpQRSWw]")
"""Options of ssh whose value is the next argument."""

WRAPPERS = frozenset(
    {"sudo", "doas", "env", "nice", "ionice", "nohup", "setsid", "stdbuf", "time", "timeout", "sshpass"}
)
"""Commands whose arguments contain another command."""

ITEM = "\0"
"""Stands for the placeholder, whichever the user chose. No argument can contain it."""

FIRST_LINE = "holdfast_item=$1; shift; "
REFERENCE = "${holdfast_item}"

PLAIN = re.compile(rb"[A-Za-z0-9_@%+=:,./\x80-\xff-]+")
"""Items that every shell reads as a single word, wherever they stand in a script."""

COMPARISON = "-(?:eq|ne|lt|le|gt|ge)"
SHELL = "(?:sh|bash|dash|ash|ksh|zsh|fish)"

OBSCURE = re.compile(
    "|".join(
        (
            # Hard to analyse: backticks, here-documents, special quotes, arithmetic and comments.
            r"`|<<|\$['\"\[]|\(\(|\\\x00|(?:^|[\s;&|(])#",
            # In `a[{}]` or `${x:{}}`, the shell may evaluate the item as code.
            r"\w\[[^]]*\x00|\$\{[^}]*\x00",
            rf"\[\[.*\s{COMPARISON}\s|\[\s+-v\b|\b(?:printf|test)\s+-v\b",
            r"\b(?:eval|trap|alias|source|let|declare|typeset|unset|ssh|rsh|su|watch|parallel|system|popen)\b",
            rf"\b(?:{SHELL}|script|flock|runuser)\b[^;|&\n]*\s-[a-zA-Z]*c\b|\b{SHELL}\s+<",
            # Output that is piped into a shell, `at` or `batch`.
            rf"\|\s*(?:sudo\s+)?(?:\S*/)?(?:{SHELL}|at|batch)\s*(?:[-;&|)\n<>]|$)",
        )
    ),
    re.DOTALL,
)
"""A pattern for shell scripts into which an input item cannot be inserted safely.

Some constructs, such as ``eval``, may execute a variable's value as code. Others, such as here-documents, make it
hard to tell what is quoted.
"""

SAFE_COMPARISON = re.compile(rf"""\)"?\s+{COMPARISON}\s+\d+\b""")
"""A comparison such as ``$(wc -l < file) -gt 5``.

A shell may evaluate the operands of a numeric comparison as code. This form is exempt, because the item is not itself
an operand.
"""

CASE = re.compile(r"\bcase\b")


def protected(argv: Sequence[str]) -> tuple[tuple[str, ...], frozenset[int]]:
    """Rewrite ``argv`` against shell injection. Also return the indexes of arguments that could not be made safe.

    Only an item that matches `PLAIN` may be inserted into such an argument.
    """
    found = _code(argv)
    if found is None:
        return tuple(argv), frozenset()
    shell, at, is_known = found
    code = with_references(argv[at]) if is_known else None
    if code is None:
        return tuple(argv), frozenset({at})
    # In `sh -c CODE NAME ARG…`, NAME becomes $0. So the item goes after it, as $1.
    name, *others = argv[at + 1 :] or (shell,)
    return (*argv[:at], FIRST_LINE + code, name, ITEM, *others), frozenset()


def _code(argv: Sequence[str]) -> tuple[str, int, bool] | None:
    """Find a script with `ITEM`. Return (shell, index in ``argv``, whether its syntax is known), or None."""
    # A bare `{}`, as in `sh -c {}`, is no injection: the user means to run the item as code.
    has_part = [number for number, one in enumerate(argv) if ITEM in one and one != ITEM]
    for number, argument in enumerate(argv):
        name = os.path.basename(argument).removesuffix(".exe")
        after = [one for one in has_part if one > number]
        is_command = number == 0 or os.path.basename(argv[0]) in WRAPPERS
        if name in REMOTE and is_command:
            remote = _remote_command(argv, number + 1)
            after += [one for one in remote if argv[one] == ITEM and len(remote) > 1]
            if after:
                return name, after[0], False
        if name in SHELLS:
            at = _after_options(argv, number + 1)
            if at in after:
                return name, at, True
        elif name in OTHER_SHELLS and is_command:
            at = next((one for one in after if re.fullmatch(r"-\w*c|/c|--?[cC]ommand|/C|-Command", argv[one - 1])), 0)
            if at:
                return name, at, False
    return None


def _remote_command(argv: Sequence[str], start: int) -> range:
    """Return the indexes of ssh's remote command. Its first argument is at ``start``."""
    has_host, number = False, start
    while number < len(argv) and (argv[number].startswith("-") or not has_host):
        has_host = has_host or not argv[number].startswith("-")
        number += 2 if SSH_VALUE.fullmatch(argv[number]) else 1
    return range(number, len(argv))


def _after_options(argv: Sequence[str], start: int) -> int:
    """Return the index of SCRIPT in ``sh -e -c SCRIPT``, or 0 without -c. The first argument is at ``start``."""
    has_code, number = False, start
    while number < len(argv) and argv[number][:1] in ("-", "+") and argv[number] not in ("-", "--"):
        option = argv[number]
        has_code = has_code or (option[0] == "-" and option[1:2] != "-" and "c" in option)
        takes_value = option in ("--rcfile", "--init-file") or (option[1:2] != "-" and option[-1] in "oO")
        number += 2 if takes_value else 1
    if number < len(argv) and argv[number] in ("-", "--"):
        number += 1
    return number if has_code else 0


def with_references(code: str) -> str | None:
    """Replace each `ITEM` with a properly quoted `REFERENCE`. Return None if that might change the script's meaning."""
    if OBSCURE.search(SAFE_COMPARISON.sub(")", code)):
        return None
    references = {"'": f"""'"{REFERENCE}"'""", '"': REFERENCE, ")": f'"{REFERENCE}"'}
    done: list[str] = []
    # The closing characters of the open quotes and parentheses. The first entry stands for unquoted text.
    ends = [")"]
    number = 0
    while number < len(code):
        letter, end = code[number], ends[-1]
        if len(ends) > 1 and CASE.match(code, number):
            # A `case` statement has unmatched ")", which would confuse this parser.
            return None
        if letter == ITEM:
            done.append(references[end])
            number += 1
            continue
        if letter == "\\" and end != "'":
            done.append(code[number : number + 2])
            number += 2
            continue
        if letter == end and len(ends) > 1:
            ends.pop()
        elif end == ")" and letter in "\"'":
            ends.append(letter)
        elif letter == "(" and (end == ")" or (end == '"' and code[number - 1 : number] == "$")):
            ends.append(")")
        done.append(letter)
        number += 1
    return "".join(done) if ends == [")"] else None
