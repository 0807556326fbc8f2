"""The compiled kernel of `holdfast.placement`; everything else stands in pyproject.toml.

Optional: where it cannot be built (no compiler), the install goes on, and `_kernel.py` does the same, slower.
HOLDFAST_KERNEL=python leaves it out on purpose, for a wheel that fits every machine.
"""

import re
from os import environ
from pathlib import Path
from shutil import rmtree
from sys import platform
from sysconfig import get_config_var
from typing import override

from setuptools import Extension, setup
from setuptools.command.build import build
from setuptools.command.build_ext import build_ext

HERE = "src/holdfast/placement/"
PARTS = ("base", "batch", "change", "fill", "finders", "hash", "readers", "ring", "table")
# One binary for Python 3.14 and every later one. Free-threaded builds have no limited API and get a binary each.
limited = not get_config_var("Py_GIL_DISABLED")

kernel = Extension(
    "holdfast.placement._kernel",
    [HERE + "_kernel.c"],
    depends=[HERE + f"_kernel_{part}.h" for part in PARTS],
    define_macros=[("Py_LIMITED_API", "0x030E0000")] if limited else [],
    # Placements are the same on every machine: no multiplication is fused with an addition. (MSVC fuses none.)
    # What debuggers read would be four fifths of the binary.
    # The language is C23, under the name that compilers of all ages know.
    extra_compile_args=["/std:clatest"] if platform == "win32" else ["-std=c2x", "-ffp-contract=off", "-g0"],
    extra_link_args=["-s"] if platform == "linux" else [],  # nor does anybody need the names of its own functions
    py_limited_api=limited,
    optional=True,
)


class FreshBuild(build):
    """pip builds inside the clone. After a `git pull`, it would otherwise install modules that have been deleted."""

    @override
    def run(self) -> None:
        rmtree(Path(self.build_lib, "holdfast"), ignore_errors=True)
        super().run()


class PortableBuildExt(build_ext):
    """Python 3.15 adds the platform to the name of a stable-ABI binary. Python 3.14 would not find that file."""

    @override
    def get_ext_filename(self, fullname: str) -> str:
        return re.sub(r"\.abi3-[^.]+\.so$", ".abi3.so", super().get_ext_filename(fullname))


if environ.get("HOLDFAST_KERNEL") == "python":
    setup(cmdclass={"build": FreshBuild})
else:
    options = {"bdist_wheel": {"py_limited_api": "cp314"}} if limited else {}
    setup(cmdclass={"build": FreshBuild, "build_ext": PortableBuildExt}, ext_modules=[kernel], options=options)
