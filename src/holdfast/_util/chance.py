"""The source of holdfast's random numbers, for ids and for jitter.

It is the system's, which has no state. The generator of the `random` module belongs to the program: `random.seed()`
or a fork would make two processes draw the same ids, and each of our draws would change the program's sequence.
"""

import random

chance = random.SystemRandom()
