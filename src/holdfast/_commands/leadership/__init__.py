"""A command that runs on exactly one machine: ``holdfast lead``."""
