"""Keeps an object alive beyond the end of the interpreter."""

from .._util import forks


def leak(owner: object) -> None:
    """Keep ``owner`` from ever being finalized, even at exit, when it would use descriptors that are not its own."""
    with forks.importing():
        import ctypes

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(owner))
