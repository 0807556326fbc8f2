"""The one list of holdfast's public names, in the order of the reference.

    python -m tools.public_names            # write the exports (`make blocking`)
    python -m tools.public_names --check    # fail if they are out of date (`make check`)

The packages `holdfast`, `holdfast.aio` and `holdfast.sync` load a name at its first use. Type checkers cannot follow
that, and need plain imports. So each of these ``__init__.py`` has its names in both forms, which this tool writes.

A ``*`` marks a class that users get from a call and never construct themselves. Its constructor is not documented.
"""

import subprocess
import sys
import textwrap
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "src" / "holdfast"


@dataclass(frozen=True)
class Names:
    """Some public names of one module. Modules and packages are given by their paths below `holdfast`."""

    package: str
    """Where users import the names from. It is empty for `holdfast` itself."""
    module: str
    """Where the names are defined."""
    names: str

    def paths(self) -> list[str]:
        """Return the full path of each name, with its ``*``."""
        return [".".join(filter(None, ["holdfast", self.package, name])) for name in self.names.split()]


def top(module: str, names: str) -> Names:
    """List names that users import from `holdfast`."""
    return Names("", module, names)


def aio(module: str, names: str) -> Names:
    """List names that users import from `holdfast.aio`."""
    return Names("aio", module, names)


def both_apis(file: str, names: str) -> Names:
    """List names of a file that is in both ``aio/`` and ``sync/``. Users import the blocking ones from `holdfast`."""
    return Names("", f"sync.{file}", names)


def within(module: str, names: str) -> Names:
    """List names that users import from a module that exports them by itself."""
    return Names(module, module, names)


@dataclass(frozen=True)
class Page:
    """A page of the reference: docs/reference/``name``.md."""

    name: str
    title: str


PAGES: dict[Page, list[Names]] = {
    Page("clients", "Clients"): [
        both_apis("client", "connect Client*"),
        top("_clients.common_client", "whoami"),
        top("contract", "Capabilities*"),
    ],
    Page("locks", "Locks and rate limits"): [
        both_apis("lock", "Lock* RWLock*"),
        both_apis("lock_set", "LockSet*"),
        both_apis("rate_limit", "RateLimit*"),
        top("core.locks.options", "LockOptions*"),
        top("core.locks.claimants", "Claimant*"),
        top("core.ownership.work", "work"),
    ],
    Page("batches", "Batches"): [both_apis("batched", "Batched*")],
    Page("leases", "Leases"): [both_apis("lease", "Lease* StickyLease*"), both_apis("lock_set", "Leases*")],
    Page("waiting", "Ways to wait"): [top("core.locks.waiting", "Strategy* Queue Adaptive Backoff Poll Spin")],
    Page("compat", "In place of other locks"): [
        top("compat", "DistributedLock"),
        within("compat", "RedisLock AsyncRedisLock"),
        both_apis("both", "Both"),
    ],
    Page("once", "Once"): [
        both_apis("once", "Once* OncePer*"),
        top("core.once", "current_run OnceRun*"),
        top("core.once.results", "Serializer*"),
        top("errors", "NoResult KeyReused"),
    ],
    Page("cells", "Cells and fencing"): [
        both_apis("cell", "Cell* OpenCell*"),
        top("model", "Change CellSnapshot*"),
        within("fence", "row sql redis token_of"),
    ],
    Page("elections", "Elections"): [
        both_apis("election", "Election* Leadership*"),
        top("core.election", "Leader* Candidate* Predecessor*"),
        top("core.hand_over", "HandOverRequest*"),
        top("core.changes", "FailoverChange* ChangeStep*"),
    ],
    Page("groups", "Groups"): [
        both_apis("group", "Group* MemberLease* Health*"),
        top("core.groups.roster", "Member* MemberEvent*"),
    ],
    Page("partitions", "Partitions"): [
        both_apis("partitions", "Partitions* Share* PartitionLease*"),
        top("core.partitions.callbacks", "PartitionEvent*"),
        top("core.partitions.membership", "Participant*"),
        top("core.partitions.assignment", "Assignment*"),
        top("core.partitions.worker", "Worker* Preference*"),
    ],
    Page("barriers", "Barriers, latches and worker ids"): [both_apis("parties", "Barrier* Latch* WorkerId*")],
    Page("errors", "Errors"): [
        top("errors", "HoldfastError TransientError* AcquireTimeout RateLimited LeaseLost StaleToken Unavailable"),
        top("errors", "TooManyWaiters"),
        top("errors", "OutcomeUnknown Unsupported Misuse"),
    ],
    Page("placement", "Placement"): [
        top("placement", "Placement* Node HashRing Rendezvous Jump Maglev MultiProbe Anchor Choose BoundedLoads"),
        top("compat", "ConsistentHash"),
        within("placement", "ALGORITHMS make from_dict hash_key kernel"),
        within("placement.nodes_file", "load"),
    ],
    Page("compatible-placement", "Placement of other programs"): [
        within("placement", "ketama_libmemcached ketama_twemproxy envoy_ring_hash envoy_maglev Ketama EnvoyRing"),
        within("placement", "NginxRing UhashRing PymemcacheRendezvous KafkaPartitioner RedisSlots"),
    ],
    Page("routing", "Routing"): [
        top("routing.router", "Router"),
        top("routing.outcomes", "RouteOutcome"),
        top("errors", "BatchFailed*"),
        top("routing.router", "RouteTry* current_try"),
        top("routing.group_ring", "GroupRing*"),
        aio("aio.router", "Router"),
        within("hooks", "RouteEvent* RouteEventKind"),
    ],
    Page("plans", "Plans"): [top("placement.plan", "Plan* Step* RangeStep* KeyStep*")],
    Page("store", "The store"): [
        top("store.client.blocking", "ShardedStore"),
        top("store.data.map", "Server"),
        aio("store.client.aio", "ShardedStore"),
        top("store.client.operations", "Entry* Version*"),
        top("store.client.bulk", "StoredItem Restored*"),
    ],
    Page("store-admin", "Administration of the store"): [
        top("store.client.admin", "StoreAdmin PlannedChange*"),
        top("store.maintenance.map_cell", "ChangeProgress*"),
        top("store.maintenance.status", "StoreStatus* NodeStatus*"),
        top("store.data.map", "StoreMap*"),
    ],
    Page("integrations", "Frameworks"): [
        within("integrations.django", "lock_until_commit"),
        within("integrations.django.cache", "ShardedCache*"),
        within("integrations.celery", "locked current_lease queued_once"),
        within("integrations.celery_beat", "LeaderScheduler*"),
        within("integrations.apscheduler", "LeaderOnly"),
        within("integrations.starlette", "lifespan client exception_handlers"),
        within("integrations.sqlalchemy", "Fenced execute_fenced"),
    ],
    Page("hooks", "Hooks"): [
        within("hooks", "log_events prometheus opentelemetry Hook Event* EventKind HeldBackEvent BatchEvent"),
        within("hooks", "KINDS ENDS NOT_HELD"),
        top("model", "Turnstile* Claim*"),
    ],
    Page("testing", "Testing"): [
        within("testing", "client aio_client FakeClient* AsyncFakeClient*"),
        within("testing", "Clock* AsyncClock* ScriptedEngine* Fault*"),
    ],
    Page("engines", "Engines"): [
        within("engines.postgres", "Postgres"),
        within("engines.document.stores.mysql", "MySqlStore"),
        within("engines.document.stores.mongodb", "MongoStore"),
        within("engines.document.stores.dynamodb", "DynamoStore"),
        within("engines.document.stores.s3", "S3Store"),
        within("engines.document.stores.kubernetes", "KubernetesStore"),
        within("engines.document", "DocumentStore Document Throttled DocumentWatch AdvisoryLocks ServerAccess"),
        within("engines.document", "Continuity*"),
    ],
}
"""The pages of the reference, and the names on each."""

MOST_USED = {
    "connect": "get a client, here called `hf`, from a URL",
    "aio.connect": "get a client for asyncio or trio",
    "Client.lock": "let one process at a time run a block",
    "Client.semaphore": "let N processes at a time run a block",
    "Client.rate_limit": "allow N calls in a period",
    "Lease": "read a held lock's `token`, and check that it is still held",
    "fence.row": "refuse a former holder's write to an SQL row",
    "Client.once": "run a job once for each key",
    "Client.once_per": "run a job once in each period",
    "Client.election": "keep one leader, with failover",
    "Client.partitions": "divide work among the live workers",
    "HashRing": "assign keys to nodes",
    "Router": "call a key's node, and another if that one fails",
    "AcquireTimeout": "catch a wait that has run out of time",
    "TransientError": "catch that timeout, a lost lease or an outage",
}
"""What each name on the reference's first page is for, by its path below `holdfast`. They must fit on one screen."""


def entries_of(page: Page) -> list[Names]:
    """Return the entries of a page, followed by the asyncio twins of those that are in both APIs."""
    blocking = [entry for entry in PAGES[page] if entry.module.startswith("sync.")]
    return [*PAGES[page], *(aio(entry.module.replace("sync.", "aio."), entry.names) for entry in blocking)]


def entries() -> list[Names]:
    """Return the entries of all pages."""
    return [entry for page in PAGES for entry in entries_of(page)]


def paths() -> list[str]:
    """Return the full path of every public name, without its ``*``."""
    return [path.rstrip("*") for entry in entries() for path in entry.paths()]


def exports() -> dict[str, dict[str, list[str]]]:
    """Return the names that each package exports, by the modules from which it loads them."""
    packages: dict[str, dict[str, list[str]]] = {package: defaultdict(list) for package in ("", "aio", "sync")}
    for entry in entries():
        names = entry.names.replace("*", "").split()
        if entry.module.startswith("sync.") or names == ["whoami"]:  # `holdfast.sync.whoami` was released
            packages["sync"][entry.module] += names
            packages[""]["sync"] += names
        elif entry.package in packages:
            packages[entry.package][entry.module] += names
    return packages


BEGIN = "# Generated from tools/public_names.py: change that file, then run `make blocking`.\n"
END = "# End of the generated names.\n"


def _block(package: str, names_by_module: dict[str, list[str]]) -> str:
    """Return the generated part of a package's ``__init__.py``, not formatted yet."""
    table = []
    imports = []
    for module, names in sorted(names_by_module.items()):
        is_inside = not package or module.startswith(f"{package}.")
        relative = module.removeprefix(f"{package}.") if is_inside else f".{module}"
        lines = textwrap.wrap(" ".join(sorted(names)), 100)
        text = " ".join([*(f'"{line} "' for line in lines[:-1]), f'"{lines[-1]}"'])
        table.append(f'    "{relative}": ({text}),\n' if len(lines) > 1 else f'    "{relative}": {text},\n')
        imports += [f"    from .{relative} import {name} as {name}\n" for name in names]
    return "".join([BEGIN, "_NAMES = {\n", *table, "}\n", "if TYPE_CHECKING:\n", *imports, END])


def _formatted(source: str, file: Path) -> str:
    for command in (("check", "--fix-only", "--select", "I001"), ("format",)):
        ruff = [sys.executable, "-m", "ruff", *command, "--quiet", "--no-cache", "--stdin-filename", str(file)]
        source = subprocess.run(ruff, input=source, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout
    return source


def init_files() -> dict[Path, str]:
    """Return the text that each package's ``__init__.py`` should have."""
    texts = {}
    for package, names_by_module in exports().items():
        file = PACKAGE / package / "__init__.py"
        before, rest = file.read_text(encoding="utf-8").split(BEGIN)
        _, after = rest.split(END)
        texts[file] = _formatted(before + _block(package, names_by_module) + after, file)
    return texts


def main() -> None:
    """Write the exports. With ``--check``, write nothing, and exit with 1 if a file is out of date."""
    stale = {file: text for file, text in init_files().items() if file.read_text(encoding="utf-8") != text}
    if "--check" in sys.argv and stale:
        sys.exit(f"out of date: {', '.join(str(file.relative_to(ROOT)) for file in stale)}; run `make blocking`")
    for file, text in stale.items():
        file.write_text(text, encoding="utf-8")
        print(f"wrote {file.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
