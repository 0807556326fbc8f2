"""The version of holdfast."""

__version__ = "0.8.0"
