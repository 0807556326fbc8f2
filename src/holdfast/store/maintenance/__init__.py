"""Maintenance of a replicated store: repairing the data on its servers, and adding or removing servers."""
