"""Measures the tests: plants small faults by rule in the code that safety rests on, and counts those that CI notices.

`targets` lists the code, and the three modules of rules find its mutants. `probes` and `reach` record which tests reach
each mutant. `trial` runs those tests against one mutant, in a copy of the checkout (`workspace`), and
if it can, in a fork of a pytest that has collected them (`forking_plugin`, `swapping`).
"""
