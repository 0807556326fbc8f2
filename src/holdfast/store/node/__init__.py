"""The server side of the replicated store: the code that stores and returns records.

There are two implementations, one in Lua scripts for Redis and one in Python.
"""
