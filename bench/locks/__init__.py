"""Locks beside those of other libraries: `python -m bench locks`.

`workloads` measures the locks that `bench.peers` lists. `report`, `targets` and `page` show the results.
"""
