"""The version of holdfast."""

__version__ = "0.3.0"
