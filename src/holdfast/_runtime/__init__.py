"""Adapters that let the same code for locks and elections run on threads, asyncio or trio.

The modules `threads`, `asyncio_tasks` and `trio_tasks` each implement the interface defined in `holdfast._runtime.interface`.
"""
