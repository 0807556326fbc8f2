"""Consumes Redis Streams with any number of workers. Each record is processed at least once, in its stream's order.

    python stream_consumer.py                         # start as many as you like; SIGTERM or Ctrl-C stops one
    redis-cli XADD payments:3 '*' order 17 cents 950  # there are eight streams, payments:0 to payments:7

It needs the package redis. REDIS_URL names the server with the streams, and HOLDFAST_URL the engine, by default the
same server. See docs/partitions.md.
"""

import json
import logging
import os
import signal

import redis

import holdfast

REDIS_URL = os.environ.get("REDIS_URL", "redis://localhost:6379/0")
TTL_S = float(os.environ.get("TTL_S", "15"))
STREAMS = 8
BATCH = 20

streams = redis.Redis.from_url(REDIS_URL, decode_responses=True, socket_timeout=5)


def process(key: str, fields: dict[str, str]) -> None:
    """Do your work. A crash repeats the last batch, so pass ``key`` on as an idempotency key.

    The result must be durable when this returns. A Redis that restarts could lose it, and still take the checkpoint.
    """
    print(json.dumps({"key": key, "fields": fields}), flush=True)


def step(lease: holdfast.PartitionLease) -> bool:
    """Process the next batch of one stream, and return whether there was any."""
    stream = f"payments:{lease.partition}"
    last_id = (lease.load() or b"0-0").decode()
    try:
        # A blocking read would hold up this worker's other streams.
        records = streams.xrange(stream, min=f"({last_id}", count=BATCH)
    except (redis.ConnectionError, redis.TimeoutError) as error:
        raise holdfast.Unavailable(f"cannot read {stream}: {error}") from error  # run() retries after a pause
    for record_id, fields in records:
        process(f"{stream}/{record_id}", fields)
    if records:
        lease.save(records[-1][0].encode())
    return bool(records)


def main() -> None:
    with (
        holdfast.connect(os.environ.get("HOLDFAST_URL", REDIS_URL)) as hf,
        hf.partitions("payments", count=STREAMS, ttl_s=TTL_S).join() as share,
    ):
        # handle_sigterm=True would exit in the middle of a step, and the next owner would repeat its batch.
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: share.stop())
        share.run(step)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(name)s: %(message)s")
    main()
