"""Batch jobs that run a command for every item of a list, with the items divided among many machines.

This package implements the command ``holdfast each``.
"""
