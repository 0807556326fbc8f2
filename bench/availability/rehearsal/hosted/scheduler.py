"""The program under `holdfast lead`. Its argument is the number of its `lead`."""

import sys
import time

from notes import alone_in, note

with alone_in("scheduler"):
    while True:
        note("running", lead=int(sys.argv[1]))
        time.sleep(0.1)
