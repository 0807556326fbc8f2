"""Messages for JSON and TOML that exceed Python's limits."""

import sys

TOO_DEEP = "lists and tables are nested too deeply: nodes files need three levels at most"


def describe_excess(error: Exception) -> str:
    """Return which limit the parser's ``error`` stands for."""
    if isinstance(error, MemoryError):
        return "there is not enough memory to read this file"
    if isinstance(error, RecursionError):
        return TOO_DEEP
    return f"a number has more than {sys.get_int_max_str_digits():,} digits"
