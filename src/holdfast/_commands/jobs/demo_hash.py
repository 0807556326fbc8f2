"""A replacement for ``sha256sum`` on systems without it: prints the digest and the name of each file."""

import hashlib
import os
import sys
from pathlib import Path

if __name__ == "__main__":
    for name in sys.argv[1:]:
        print(hashlib.sha256(Path(name).read_bytes()).hexdigest(), "", os.fsencode(name).decode(errors="replace"))
