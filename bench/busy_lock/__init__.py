"""Compare one busy lock with its peers, with the limit, and with other source trees: `python -m bench busy-lock`.

`plan` lists the comparisons, and runs their rounds. For each subject, `crew` starts processes on its source trees.
Each is a `worker`, whose `threads` or `tasks` do a `job` and keep a `tally`. The `watch` notices faults, and `page`
shows and judges the figures. `peers` has the other libraries' locks, and `by_hand` has batching for them.
"""
