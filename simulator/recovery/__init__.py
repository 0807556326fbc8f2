"""Steady calls, and one trigger that comes and goes. Runs are judged by "it comes back" and "busy is true".

``scene`` says what a run consists of, and ``drawing`` draws that from a seed. ``run`` carries it out on the ``server``,
with the calls of ``callers``. The product keeps its own constants here, and is used only through `holdfast.aio`.
"""
