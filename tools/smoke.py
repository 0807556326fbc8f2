"""Check that an installed holdfast wheel works, including its C extension: `python smoke.py`."""

import os
import tempfile

import holdfast
from holdfast.placement import kernel

assert kernel() == "c", "this wheel does not contain the kernel in C"
assert holdfast.HashRing(["a", "b", "c"]).get_node("user:7") == "c"

with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
    path = os.path.join(folder, "holdfast.db").replace(os.sep, "/")
    with holdfast.connect("sqlite:///" + path) as hf:
        with hf.lock("smoke", timeout_s=10) as first:
            hf.cell("smoke").open(first).put(b"kept")
        with hf.lock("smoke", timeout_s=10) as second:
            assert second.token > first.token
            assert hf.cell("smoke").open(second).value == b"kept"
print("holdfast", holdfast.__version__, "works here")
