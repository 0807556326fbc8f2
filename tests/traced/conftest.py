"""Tests that start programs under monitoring tools. Only `make test-traced` has these tools, and runs this folder."""

import sys

if not sys.prefix.endswith("-traced"):
    collect_ignore_glob = ["*"]
