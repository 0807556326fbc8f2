"""Tells PyInstaller where holdfast's hook is. PyInstaller finds this module by an entry point."""

from pathlib import Path


def hook_dirs() -> list[str]:
    """Return the folders that have hooks."""
    return [str(Path(__file__).parent)]
