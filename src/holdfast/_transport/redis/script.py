"""A Lua script, encoded once for all its calls."""

import hashlib


class Script:
    """A Lua script. ``by_sha`` and ``by_text`` are its encoded EVALSHA and EVAL, without keys and arguments."""

    def __init__(self, *parts: str) -> None:
        lines = "\n".join(part.strip() for part in parts).split("\n")
        # Comments on lines of their own are not sent, and do not change the hash. One that follows code does both.
        source = "\n".join(line for line in lines if line.lstrip()[:2] != "--").encode()
        sha = hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()
        self.by_sha = b"$7\r\nEVALSHA\r\n$40\r\n%b\r\n" % sha
        self.by_text = b"$4\r\nEVAL\r\n$%d\r\n%b\r\n" % (len(source), source)
        self.sha = sha
        self.source = source
