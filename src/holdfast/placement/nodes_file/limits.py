"""Error messages for JSON or TOML files that Python cannot parse because of their size, deep
nesting or overlong numbers.
"""

from __future__ import annotations

import sys

TOO_DEEP = "lists and tables are nested too deeply: nodes files need three levels at most"


def describe_excess(error: Exception) -> str:
    """Return a message that says which limit of Python a JSON or TOML file exceeded, given the
    ``error`` that the parser raised.
    """
    # The parser can hit three limits: available memory, depth of nesting, and the number of digits in an integer.
    if isinstance(error, MemoryError):
        return "there is not enough memory to read this file"
    if isinstance(error, RecursionError):
        return TOO_DEEP
    return f"a number has more than {sys.get_int_max_str_digits():,} digits"
