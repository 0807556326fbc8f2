"""The text of the page on size limits.

A name in braces is a constant below `holdfast`, whose value is read from the source. The limits of cells are computed
by the engines, which need their drivers, so a test compares those with the page.
"""

import ast
import re

from .catalog import definition

TEXT = """\
Input that exceeds a limit raises [`Misuse`](errors.md#holdfastmisuse). Text is measured in UTF-8 bytes.

## Locks and coordination

| what | limit |
| --- | --- |
| name of a lock, group, election, cell or entry; namespace; `owner`; zone | {model.MAX_NAME_BYTES} bytes |
| `payload` of a lock, member or leader | {core.locks.options.MAX_PAYLOAD} bytes |
| longest `ttl_s` | 366 days, but 25 s on [a ZooKeeper with default settings](urls.md#sessions-and-logins) |
| shortest `ttl_s` | 0.01 s on SQLite, 0.05 s on Redis and PostgreSQL, 0.1 s on ZooKeeper, 2 s on etcd |
| shortest `ttl_s` on other engines | see `hf.capabilities.min_ttl_s` |
| permits of a semaphore | fewer than {model.UNBOUNDED} |
| partitions in a partition set | {core.partitions.membership.MAX_PARTITIONS} |
| weight of a member of a partition set | {core.partitions.membership.MAX_WEIGHT} |
| locks and partitions of one ZooKeeper client | [about 20,000](urls.md#locks-per-session) for each `ttl_s` |
| file that contains the engine's URL | {_transport.urls.MAX_URL_BYTES} bytes |

## Work that runs once

Keys and arguments are checked before the function runs. A result that is too large raises no error: the run counts and
its caller gets the result, but a warning is logged and duplicates raise [`NoResult`](once.md#holdfastnoresult).

| what | limit |
| --- | --- |
| key of `once`, with placeholders filled or parts joined | {core.once.lengths.MOST_KEY_BYTES} bytes |
| name of `once_per`, likewise | {core.once.lengths.MOST_PERIOD_NAME_BYTES} bytes |
| values that `same_arguments` compares | {core.once.limits.MOST_VALUES} |
| characters, bytes and digits in those values | {core.once.limits.MOST_CHARACTERS} |
| levels of nesting in those values | {core.once.limits.MOST_LEVELS} |
| digits of one compared number | about {core.once.limits.MOST_DIGITS} |
| stored result | {core.once.results.MOST_BYTES} bytes, or the limit for [a cell's value](#cells) if lower |

## Cells

The size of a cell depends on the engine. `hf.capabilities.max_value_bytes` gives the limit for one value.

| engine | bytes in one value | bytes in total |
| --- | --- | --- |
| memory | 1,073,741,824 | |
| Redis | 268,435,456 | the server's `proto-max-bulk-len` in one `put` |
| Redis quorum | 16,777,216 | |
| PostgreSQL | 67,108,864 | |
| SQLite | 67,108,864 | |
| etcd | 700,000 | {engines.etcd.engine.MAX_PUT_BYTES} in one `put`, with up to 3,600 entries |
| ZooKeeper | 500,000 | {engines.zookeeper.target.STOCK_PUT_BYTES} in one `put`, [by default](urls.md#zookeeper) |
| MySQL | 3,144,192 | 8,388,608 in a cell, as Base64 |
| MongoDB | 3,144,192 | 8,388,608 in a cell, as Base64 |
| S3 | 373,464 | 1,000,000 in a cell, as Base64 |
| DynamoDB | 144,714 | 390,000 in a cell, as Base64 |
| Consul | 140,964 | 380,000 in a cell, as Base64 |
| Kubernetes | 96,384 | 261,120 in a cell, as Base64 |

## Hashing

| what | limit |
| --- | --- |
| size of a nodes file | {placement.nodes_file.MAX_BYTES} bytes |
| nodes in a nodes file | {placement.nodes_file.MAX_NODES} |
| points of one node on a ring (`points` times its weight) | {placement.ring.MAX_POINTS} |
| points of a whole ring | {placement.ring.MAX_RING_POINTS}, or about 100,000 nodes with the default `points` |
| `table_size` of Maglev | {placement.maglev.MAX_SIZE} |
| `capacity` of Anchor | {placement.anchor.MAX_CAPACITY} |
| `probes` of MultiProbe | {placement.multiprobe.MAX_PROBES} |
| `max_size` of Envoy's ring | 8,388,608 |

## The key-value store

| what | limit |
| --- | --- |
| key | {store.data.validation.MOST_KEY_BYTES} bytes |
| value | {store.data.validation.MOST_VALUE_BYTES} bytes |
| partitions | {store.data.map.MOST_PARTITIONS} |

## The command

| what | limit |
| --- | --- |
| partitions of a job of `holdfast each` | {_commands.jobs.records.MAX_PARTITIONS} |
| one item of a job | {_commands.jobs.items.LINE_BYTES} bytes |
| one line of keys for `place`, `plan` or `choose`; a kubeconfig | {_util.text_input.MAX_LINE_BYTES} bytes |
| one request to the console | {_commands.console.app.MOST_BYTES} bytes |"""


def constant(path: str) -> int:
    """Return the value of a constant that is written with numbers alone, such as ``1 << 16``."""
    found = definition(f"holdfast.{path}")
    assert isinstance(found.node, ast.Assign), f"{path} is not a constant"
    return int(eval(found.module.text(found.node.value), {"__builtins__": {}}))


def paragraphs() -> list[str]:
    """Return the Markdown of the page, without its title."""
    return [re.sub(r"\{([\w.]+)\}", lambda name: f"{constant(name[1]):,}", TEXT)]
