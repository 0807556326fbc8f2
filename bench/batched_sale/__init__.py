"""Compare a sale with ``batched`` with plain locks and with hand-written batching: ``python -m bench batched-sale``.

`plan` raises the load and runs the rounds, on the processes of `bench.busy_lock`. `page` shows and judges the figures.
"""
