"""Ordinary days, on which holdfast must serve whatever a bare ring with a loop of three tries serves.

``python -m simulator.days`` runs them.

* ``cache`` has the cache's rule, and carries out a day that ``cache_drawing`` has drawn.
* ``cache_promises`` says which value each read must return.
* ``simulated_servers`` and ``real_servers`` are the two places where a day of the cache can run.
* ``races`` carries out a day that ``race_drawing`` has drawn: processes race on a few keys while all servers are well.
  ``callers`` runs them side by side, and ``one_redis`` says which results they may get.
* ``router`` has the router's days.
"""
