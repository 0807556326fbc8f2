"""The embedded engine's file becomes smaller after much of it was deleted, and can be used all the time."""

from pathlib import Path

import holdfast
from holdfast.engines.sqlite.compaction import FREE_BYTES, compact


def test_deleted_data_leaves_the_file(tmp_path: Path) -> None:
    path = tmp_path / "holdfast.db"
    with holdfast.connect(f"sqlite://{path}") as hf, hf.lock("x") as lease:
        kept, large = hf.cell("kept").open(lease), hf.cell("large")
        kept.put(b"value")
        large.open(lease).put(b"x" * 3 * FREE_BYTES)
        large.drop()
        compact(path)
        assert path.stat().st_size < FREE_BYTES
        kept.put(b"new")
        assert hf.cell("kept").read().value == b"new"
