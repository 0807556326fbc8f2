"""The version of holdfast."""

__version__ = "0.6.1"
