"""Build and load a minimal C extension that does nothing but look up str keys in a hash ring.

Benchmarks use it as the baseline for how fast a lookup can be.
"""

import importlib.util
import sysconfig
from pathlib import Path
from typing import Any, Protocol, cast

from holdfast.placement import HashRing


class Floor(Protocol):
    """A hash ring in a minimal C extension, which shows how fast a lookup can be at best."""

    def get_node(self, key: str, /) -> str: ...

    def locate(self, keys: list[str], /) -> list[str]: ...


def floor_of(ring: HashRing) -> Floor:
    """Copy ``ring`` into the benchmark's baseline: a bare hash ring written in C, which
    shows how fast a lookup can be.
    """
    table = ring._table
    finder = cast(Any, table.finder)
    points, owners = (memoryview(part).tobytes() for part in (finder.points, finder.owners))
    return cast(Floor, _module().Floor(points, owners, table.names))


def _module() -> Any:
    """Compile the C extension if its source has changed, and import it. This needs a compiler."""
    from setuptools import Distribution, Extension

    source = Path(__file__).with_suffix(".c")
    folder = source.parents[2] / "build" / f"floor-{source.stat().st_mtime_ns}"
    file = folder / f"placement_floor{sysconfig.get_config_var('EXT_SUFFIX')}"
    if not file.exists():
        built = Distribution({"ext_modules": [Extension("placement_floor", [str(source)])]}).get_command_obj(
            "build_ext"
        )
        built.build_lib = built.build_temp = str(folder)
        built.ensure_finalized()
        built.run()
    spec = importlib.util.spec_from_file_location("placement_floor", file)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
