"""Measure locks under more callers than they can serve: `python -m bench rush`.

`load` describes the callers, and `plan` lists the traffic spikes that run on the `engines`. `crew` starts the
processes, in which `threads` or `tasks` call one of the `subjects` and keep a `tally`. `outcome` turns the tallies into
figures, which `targets` judges, and `page` and `chart` show. `check` is the short rush that a release has to pass.
`sale` is a bench of its own, over HTTP.
"""
