"""Measures which statements of PostgreSQL's functions the simulator runs. Each gets a notice in front of it."""

import functools
import re
from collections.abc import Hashable, Iterator

from holdfast.engines.postgres.names import with_constants

from .reach_meter import PACKAGE, FileReach

FILES = sorted((PACKAGE / "engines" / "postgres").glob("*.sql"))

_BODY = re.compile(r"LANGUAGE (sql|plpgsql)\b[^$]*\$\$(.*?)\$\$", re.DOTALL)
_TOKEN = re.compile(r"--[^\n]*|'[^']*'|\w+|;")


def statements(text: str) -> Iterator[tuple[int, str]]:
    """Yield the offset of each statement in the functions of an SQL file, and the language of its function."""
    for body in _BODY.finditer(text):
        language = body[1]
        begun = starts = language == "sql"
        cases = 0  # THEN and ELSE start no statement inside a CASE expression
        for token in _TOKEN.finditer(text, *body.span(2)):
            word = token[0]
            if word.startswith("--"):
                continue
            if starts and word not in ("END", "ELSE", "ELSIF", "EXCEPTION"):
                yield token.start(), language
            cases += (word == "CASE") - (word == "END" and cases > 0)
            begun |= word == "BEGIN"
            starts = begun and not cases and word in (";", "BEGIN", "THEN", "ELSE", "LOOP")
            if word == "LOOP" and text[: token.start()].endswith("END "):
                starts = False


def _line(text: str, offset: int) -> int:
    return text.count("\n", 0, offset) + 1


class SqlMeter:
    """The meter for SQL. The backend asks it for the script to install, and passes on the notices that it causes."""

    name = "sql"
    counts = "SQL: the lines on which a statement of a function begins. A line ran if all that begin on it did."

    def __init__(self) -> None:
        self.ran: set[bytes] | None = None
        """The marks of the statements that ran, or None unless this process measures."""

    def start(self) -> None:
        self.ran = set()

    def stop(self) -> set[bytes]:
        ran, self.ran = self.ran, None
        return ran or set()

    def script(self, script: bytes) -> bytes:
        """Return the script that creates the schema "holdfast", with notices if this process measures."""
        return script if self.ran is None else _with_notices(script)

    def files(self, marks: set[Hashable]) -> Iterator[FileReach]:
        for path in FILES:
            text = path.read_text()
            lines = {f"{path.name}:{at}".encode(): _line(text, at) for at, _ in statements(text)}
            missed = frozenset(line for mark, line in lines.items() if mark not in marks)
            yield FileReach("scripts/postgres", path, frozenset(lines.values()), missed)


@functools.cache
def _with_notices(script: bytes) -> bytes:
    for path in FILES:
        text = marked = path.read_text()
        for at, language in reversed(list(statements(text))):
            # PERFORM would change FOUND.
            notice = "SELECT sim.ran('%s:%d'); " if language == "sql" else "RAISE NOTICE 'ran %s:%d'; "
            marked = marked[:at] + notice % (path.name, at) + marked[at:]
        plain, probed = (with_constants(one).replace("@schema@", '"holdfast"').encode() for one in (text, marked))
        script = script.replace(plain, probed)
    return script


METER = SqlMeter()
