"""The version of holdfast."""

__version__ = "0.4.0"
