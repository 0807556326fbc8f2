"""Connections to several independent Redis servers at once: the nodes of a quorum, or of a sharded store."""
