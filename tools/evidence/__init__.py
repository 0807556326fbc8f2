"""Conduct the long runs, and save their results: ``python -m tools.evidence``.

`release_check` and `long_run` list the parts of a run, and decide which are still due. `conductor` runs them, `results`
stores what they measure, and `page` writes the tables.
"""
