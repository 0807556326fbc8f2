"""A benchmark of the load that holdfast's locks put on a server, compared with the cheapest
correct hand-written lock.
"""
