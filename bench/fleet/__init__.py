"""A benchmark of how soon work is taken over when processes are killed: ``python -m bench fleet``.

It runs a group of worker processes, called members. They elect a leader, or divide numbered
partitions of work among themselves.

There are four measurements. `elections` times the change of leader, and `sharing` times the reassignment of partitions.
`sale` runs a flash sale while its workers are killed. `storm` runs a fault-injection test.

Each member runs the program in `process`, and records what it owns in a file. The module `member` implements members
with holdfast, and `peers` implements them with kazoo and tooz.

`crew` starts the members, sends them commands and kills them. `journal` reads their files, and `history` computes the
results from the recorded events.
"""
