"""The version of holdfast."""

__version__ = "0.5.0"
