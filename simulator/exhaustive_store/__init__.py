"""Tries every order of the messages in small scenes of a store. See ``simulator/README.md``.

It runs the operations, `StoreNode`, the purge, the fill and the mover. The Lua scripts are not run; a test compares
them with `StoreNode`. The scenes have up to two clients and two maintainers, whose clocks are four hours apart and who
keep no pause. A node may lose its data, or restart with its records or an old snapshot. A second maintainer goes on
with a fill from any step of the first, also after a purge has left the node out, or an earlier release has emptied it.
"""
