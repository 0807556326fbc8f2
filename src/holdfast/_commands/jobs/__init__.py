"""Batch jobs that run a command for every item of a list, with the items divided among many machines.

This package implements the command ``holdfast each``.

An item's id is a hash of its line and of its number among equal lines. Each partition has a range of ids, so all
machines agree on it. Any member adds the missing items to a partition's input, and the owner runs those without an
outcome. After an item's output is printed, one put records it and updates the counters; the cell refuses a former
owner. The job is finished when nobody publishes any more, no list was cut short, and the counters show an outcome for
every item. `records` lists the cells, and `sharing` helps a member that falls behind.
"""
