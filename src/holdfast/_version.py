"""The version of holdfast."""

__version__ = "0.7.0"
