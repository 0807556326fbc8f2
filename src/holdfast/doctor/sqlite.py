"""Judges an SQLite file: its file system, its permissions and the free space.

| check | severity | finding |
| --- | --- | --- |
| file system | unsafe | The file is on a network file system, or in a shared folder. |
| file system | risky | The file is in memory, so cells are lost when the machine restarts. |
| file system | note | The kind of file system could not be read. |
| version | risky | SQLite before 3.51.3, except 3.50.7 and 3.44.6, has a bug that can damage the file. |
| permissions | risky | Every user may write to the file, or replace it. |
| rights | unsafe | This user may not write to the file. |
| space | risky | Less than 64 MiB are free on the disk. |
| log | note | The write-ahead log is larger than 64 MiB. |
| layout | unsafe | The file has the storage format of another release. |
"""

from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, called, fine, note, number, of_nodes, risky, unsafe

LITTLE_BYTES = 64 << 20
IN_MEMORY = ("tmpfs", "ramfs")
LONG_LOG_BYTES = 64 << 20
CORRECTED = ((3, 44, 6), (3, 50, 7))
"""SQLite 3.51.3 fixed a bug that can damage a file with a write-ahead log. The fix was backported to these releases."""


def judge(facts: EngineFacts) -> list[Finding]:
    return of_nodes(facts.nodes, file_system, version, rights, permissions, space, log, layout)


@called("file system")
def file_system(node: NodeFacts) -> Finding:
    kind = node.says.get("file_system", "")
    if "network" in node.says:
        return unsafe(
            f"the file is on a network file system or in a shared folder: {node.says['network']}",
            "file locks are not reliable there, so two processes may hold the same lock",
            "use a path on a local disk; for locks between machines, use a server such as Redis or PostgreSQL",
        )
    if kind in IN_MEMORY:
        return risky(
            f"the file is in memory ({kind})",
            ("cells are lost when the machine restarts. Locks are not affected, since a restart ends them anyway"),
            "use a path on a disk",
        )
    if not kind:
        return note(
            "the kind of file system could not be read",
            "on a network file system, two processes may hold the same lock",
            "check yourself that the file is on a local disk",
        )
    return fine(f"the file is on a local file system ({kind})")


def version(node: NodeFacts) -> Finding:
    release = node.says["sqlite_version"]
    numbers = tuple(map(int, release.split(".")))
    if numbers >= (3, 51, 3) or any(minor <= numbers < (3, minor[1] + 1) for minor in CORRECTED):
        return fine(f"SQLite {release}")
    return risky(
        f"SQLite {release} has a known bug that can damage a file with a write-ahead log",
        ("very rarely, locks or cells are lost when two processes write or run a checkpoint at the same moment"),
        "use a Python with SQLite 3.51.3 or newer (3.50.7 and 3.44.6 also have the fix)",
    )


def rights(node: NodeFacts) -> Finding | None:
    if node.says["writable"] == "yes":
        return None
    return unsafe(
        "this user may not write to the SQLite file",
        "no lock can be acquired",
        "use another path, or ask the file's owner to give this user write permission with chmod or chown",
    )


def permissions(node: NodeFacts) -> Finding:
    open_to_all = [name for name in ("mode", "folder_mode") if int(node.says.get(name, "0"), 8) & 0o002]
    sticky = int(node.says["folder_mode"], 8) & 0o1000
    if "mode" in open_to_all:
        return risky(
            f"every user of this machine may write to the file (mode {node.says['mode']})",
            "any of them can remove or forge locks, and change cells",
            "run chmod o-w on the file; to share it with some users, give it a group of its own",
        )
    if open_to_all and not sticky:
        return risky(
            f"every user of this machine may replace the file (mode {node.says['folder_mode']} of "
            f"{node.says['folder']})",
            "when the file is removed or replaced, all held locks end",
            "put the file into a folder of its own, with mode 700 or 770",
        )
    return fine("the file is not writable for all users")


def space(node: NodeFacts) -> Finding:
    free = number(node, "free_bytes")
    if free < LITTLE_BYTES:
        return risky(
            f"the disk of the file has only {free / 2**20:.0f} MiB left",
            "when the disk is full, locks can be neither acquired nor released",
            "make room on the disk",
        )
    return fine(f"the disk of the file has {free / 2**30:.1f} GiB left")


def log(node: NodeFacts) -> Finding | None:
    if number(node, "log_bytes") < LONG_LOG_BYTES:
        return None
    return note(
        f"the file's write-ahead log has grown to {number(node, 'log_bytes') / 2**20:.0f} MiB",
        "a process that reads the file for very long, such as a paused one or a backup, prevents SQLite from "
        "emptying the log; locks become slower",
        "find the process that has the file open with lsof, and end it",
    )


def layout(node: NodeFacts) -> Finding | None:
    found = node.says.get("layout")
    if found is None or found == node.says["known_layout"]:
        return None
    return unsafe(
        (
            f"the file has the layout (storage format) {found}, but this release of holdfast needs the layout "
            f"{node.says['known_layout']}"
        ),
        "holdfast refuses to open the file",
        "use the same release of holdfast in all programs that share the file",
    )
