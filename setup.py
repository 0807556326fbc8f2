"""The compiled kernel of `holdfast.placement`; everything else stands in pyproject.toml.

Optional: where it cannot be built (no compiler), the install goes on, and `_kernel.py` does the same, slower.
HOLDFAST_KERNEL=python leaves it out on purpose, for a wheel that fits every machine.
"""

from os import environ
from sys import platform
from sysconfig import get_config_var

from setuptools import Extension, setup

HERE = "src/holdfast/placement/"
PARTS = ("base", "batch", "change", "fill", "finders", "hash", "readers", "ring", "table")
# One binary for Python 3.11 and every later one. Free-threaded builds have no limited API and get a binary each.
limited = not get_config_var("Py_GIL_DISABLED")

kernel = Extension(
    "holdfast.placement._kernel",
    [HERE + "_kernel.c"],
    depends=[HERE + f"_kernel_{part}.h" for part in PARTS],
    define_macros=[("Py_LIMITED_API", "0x030B0000")] if limited else [],
    # Placements are the same on every machine: no multiplication is fused with an addition. (MSVC fuses none.)
    # What debuggers read would be four fifths of the binary.
    extra_compile_args=[] if platform == "win32" else ["-ffp-contract=off", "-g0"],
    extra_link_args=["-s"] if platform == "linux" else [],  # nor does anybody need the names of its own functions
    py_limited_api=limited,
    optional=True,
)

if environ.get("HOLDFAST_KERNEL") == "python":
    setup()
else:
    setup(ext_modules=[kernel], options={"bdist_wheel": {"py_limited_api": "cp311"}} if limited else {})
