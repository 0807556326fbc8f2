"""An engine that keeps locks and stored values on several independent Redis servers.

A majority of the servers must agree on each operation, so no single server is a point of failure. Every lock
comes with a fencing token.
"""
