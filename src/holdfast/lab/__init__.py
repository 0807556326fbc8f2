"""Tools for testing locks: benchmarks, fault-injection tests, checkers for the events that those
tests record, and reports.
"""
