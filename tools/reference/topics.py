"""Write the pages whose text is the docstring of a module, such as the rules of an engine.

The first paragraph of such a docstring is for readers of the source, and is left out. The rest is Markdown with the
backticks of any docstring: double for code, and single for a name that gets a link. It may have tables and headings.
"""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import dropwhile

from . import source
from .catalog import Catalog
from .docstrings import markdown


@dataclass(frozen=True)
class Topic:
    """One page that is made from the docstrings of modules."""

    name: str
    """The name of the file, without ``.md``."""
    title: str
    sections: dict[str, str]
    """The modules for each ``##`` heading, separated by spaces. The heading "" puts them directly below the title."""
    starts_at_heading: bool = False
    """Whether to leave out all that precedes a docstring's first heading, such as a package's introduction."""


TOPICS: list[Topic] = [
    Topic(
        "urls",
        "URLs, options and rules of the engines",
        {
            "Common rules": (
                "holdfast.engines holdfast._transport holdfast.engines.client_objects holdfast.engines.document"
            ),
            "Redis": "holdfast.engines.redis holdfast.engines.quorum",
            "PostgreSQL": "holdfast.engines.postgres",
            "etcd": "holdfast.engines.etcd",
            "ZooKeeper": "holdfast.engines.zookeeper",
            "SQLite": "holdfast.engines.sqlite",
            "MySQL": "holdfast.engines.document.stores.mysql",
            "MongoDB": "holdfast.engines.document.stores.mongodb",
            "Kubernetes": "holdfast.engines.document.stores.kubernetes",
            "DynamoDB": "holdfast.engines.document.stores.dynamodb",
            "S3": "holdfast.engines.document.stores.s3",
            "Consul": "holdfast.engines.document.stores.consul",
        },
    ),
    Topic(
        "doctor",
        "The doctor's findings",
        {
            "": "holdfast.doctor",
            "Every engine": "holdfast.doctor.shared",
            "Passwords and TLS": "holdfast.doctor.access",
            "The recovery delay": "holdfast.doctor.recovery_delay",
            "The lease length": "holdfast.doctor.ttl",
            "This machine": "holdfast.doctor.machine",
            "The liveness folder": "holdfast.doctor.liveness",
            "Redis and Valkey": "holdfast.doctor.redis",
            "Redis failover": "holdfast.doctor.redis_failover",
            "Redis quorum": "holdfast.doctor.quorum",
            "ZooKeeper": "holdfast.doctor.zookeeper",
            "etcd": "holdfast.doctor.etcd",
            "PostgreSQL": "holdfast.doctor.postgres",
            "SQLite": "holdfast.doctor.sqlite",
            "Document stores": "holdfast.doctor.document",
            "Optional checks": "holdfast._commands.cli.doctor",
        },
    ),
    Topic(
        "platforms",
        "Application servers, platforms and event loops",
        {"": "holdfast", "asyncio and trio": "holdfast.aio"},
        starts_at_heading=True,
    ),
]


def module_paragraphs(catalog: Catalog, name: str) -> list[str]:
    """Return a module's docstring as Markdown, without its first paragraph. Raises `LookupError` if nothing is left."""
    module = source.module(name)
    docstring = (ast.get_docstring(module.tree) or "") if module else ""
    _summary, _, text = docstring.partition("\n\n")
    if not text:
        raise LookupError(f"{name} has no docstring of several paragraphs: correct it in tools/reference/topics.py")

    def link(path: str) -> str:
        address = catalog.address(path, catalog.entries["holdfast.connect"])
        return f"[`{path}`]({address})" if address else f"`{path}`"

    return markdown(text, link)


def paragraphs(catalog: Catalog, topic: Topic) -> Iterator[str]:
    """Yield the Markdown of a page, without its title."""
    for heading, modules in topic.sections.items():
        if heading:
            yield f"## {heading}"
        for module in modules.split():
            written = module_paragraphs(catalog, module)
            if topic.starts_at_heading:
                written = list(dropwhile(lambda paragraph: not paragraph.startswith("#"), written))
            yield from written
