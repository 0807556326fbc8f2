"""Do the settings that the guide recommends for production work together?

`settings` reads them from the guide. A `trial` starts one of the `deployments`, runs the service of the folder
``hosted`` in all `hosts` at once, and injects one of the `faults`. `verdicts` judges the outcome of each host.
"""

PLACES = ("rehearsal-run", "rehearsal")
"""The places in bench/results/availability.md that the rehearsal writes."""
