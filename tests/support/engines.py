"""The engines that tests run on. The fixture ``NAME_url`` returns the URL of an empty one, except for memory."""

ENGINES = (
    "memory",
    "sqlite",
    "redis",
    "sentinel",
    "cluster",
    "zookeeper",
    "etcd",
    "etcd_three",
    "postgres",
    "pgbouncer",
    "quorum",
    "mysql",
    "kubernetes",
)
DOCUMENT_STORES = ("mongodb", "dynamodb", "minio", "consul")
"""Stores on which the document engine runs, besides mysql. They have to pass the contract suite."""
SAME_ENGINE_ELSEWHERE = ("sentinel", "cluster", "etcd_three", "pgbouncer")
"""Other deployments of engines in this list. They get the same requests by another route."""
SHARED = tuple(engine for engine in ENGINES if engine != "memory")
"""The engines that several processes can share."""
ON_SESSIONS = ("zookeeper",)
"""Engines on which all claims of a client expire together, with its session."""
ASKING = ("zookeeper", "etcd", "etcd_three")
"""Engines on which a holder may learn only at its first renewal that others wait."""
EXCLUSIVE = ("quorum",)
"""Engines that have only exclusive locks, without a fair queue, and no groups."""
