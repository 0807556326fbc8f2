"""Splits a workload into numbered partitions, and divides them among the processes that are alive."""
