"""The imports that holdfast puts off until their first use, and the gate that keeps forks apart from them.

Every ``import holdfast`` loads this module, since the gate could not guard its own import. So it imports little.

Python 3.15 puts off no other import of holdfast: see `_keep_own_imports_eager`.
"""

from __future__ import annotations  # noqa: TID253

import _thread
import contextlib
import importlib
import os
import sys
import time

TYPE_CHECKING = False  # Type checkers take it for True. Importing `typing` would double the time of `import holdfast`.
if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator
    from typing import Any


def _keep_own_imports_eager() -> None:
    """Exempt holdfast's modules from Python 3.15's ``-X lazy_imports=all``. The program's filter decides the rest.

    An import that Python puts off would bypass the gate, and could run in a signal handler or a finalizer. It would
    also change the order of the hooks for forks and exits, and report a missing driver at some later call.
    """
    if sys.version_info >= (3, 15) and sys.get_lazy_imports() == "all":
        present = sys.get_lazy_imports_filter()
        if not isinstance(present, _EagerInHoldfast):
            sys.set_lazy_imports_filter(_EagerInHoldfast(present))


class _EagerInHoldfast:
    """A filter for `sys.set_lazy_imports_filter`. It returns whether an import may be put off."""

    def __init__(self, programs_filter: Callable[..., object] | None) -> None:
        self._programs_filter = programs_filter

    def __call__(self, importer: str | None, *imported: object) -> bool:
        if importer is not None and importer.partition(".")[0] == "holdfast":
            return False
        return self._programs_filter is None or bool(self._programs_filter(importer, *imported))


_keep_own_imports_eager()


class _ImportGate:
    """Keeps `os.fork` apart from the imports that holdfast puts off.

    A child that is forked during another thread's import inherits that module's lock, and would wait for it for ever.

    This is no mutex, which would deadlock with Python's module locks: imports never wait for each other here, and a
    fork holds them back only after all have ended. Each side first adds itself, and then looks for the other side, so
    at least one of them sees the other.
    """

    WAIT_S = 10.0
    """How long one side waits for the other, which may need a lock of the waiting thread."""
    NAP_S = 0.001

    def __init__(self) -> None:
        self._importers: dict[object, int] = {}
        self._forkers: set[int] = set()
        self.before_fork: list[Callable[[], object]] = []
        """Python's own list would leave out a hook that an import registers while the fork waits for it."""

    def _naps(self) -> Iterator[bool]:
        """Return True for each nap of one wait. They are counted, since a test may have frozen the clock."""
        return (True for _ in range(round(self.WAIT_S / self.NAP_S)))

    @contextlib.contextmanager
    def importing(self) -> Generator[None]:
        """Make forks of other threads wait for the block, which imports something."""
        _keep_own_imports_eager()  # the program may have replaced the filter since
        thread_id = _thread.get_ident()
        key = object()
        naps = self._naps()
        try:
            self._importers[key] = thread_id
            while not self._forkers <= {thread_id} and next(naps, False):
                self._importers.pop(key, None)
                time.sleep(self.NAP_S)
                self._importers[key] = thread_id
            yield
        finally:
            self._importers.pop(key, None)

    def prepare_fork(self) -> None:
        """Wait for the imports of other threads, call the hooks, and hold back new imports."""
        naps = self._naps()
        # The hooks take mutexes, and wait for threads that may have to import. So the gate is open while they run.
        self._close(naps)
        self.open()
        hooks = list(self.before_fork)
        try:
            self._call(hooks)
        finally:
            self._close(naps)
            self._call(self.before_fork[len(hooks) :])

    @staticmethod
    def _call(hooks: list[Callable[[], object]]) -> None:
        """Call all hooks, even if one raises an error. The newest comes first, as in `os.register_at_fork`."""
        with contextlib.ExitStack() as stack:
            for hook in hooks:
                stack.callback(hook)

    def _close(self, naps: Iterator[bool]) -> None:
        thread_id = _thread.get_ident()
        self._forkers.add(thread_id)
        while not set(self._importers.copy().values()) <= {thread_id} and next(naps, False):
            self._forkers.discard(thread_id)
            time.sleep(self.NAP_S)
            self._forkers.add(thread_id)

    def open(self) -> None:
        self._forkers.discard(_thread.get_ident())

    def forget_threads(self) -> None:
        """Forget the parent's threads in a forked child."""
        self._importers.clear()
        self._forkers.clear()


# redis-py and some engines import this module, which Python refuses once the main thread has ended. Another thread may
# connect only then. It also imports `logging`, whose hook for forks takes a mutex that imports need. The newest hook
# runs first, so the gate's has to be registered after that one.
with contextlib.suppress(RuntimeError):
    importlib.import_module("concurrent.futures.thread")

import_gate = _ImportGate()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=import_gate.prepare_fork, after_in_parent=import_gate.open, after_in_child=import_gate.forget_threads
    )


def load_on_demand(package: dict[str, Any], names: dict[str, str]) -> None:
    """Have the package with these globals import its submodules, and ``names`` from them, when they are asked for.

    Type checkers must not see the call, or they would accept any misspelled name.
    """
    module_of = {name: module for module, some in names.items() for name in some.split()}

    def load(name: str) -> object:
        if name in module_of:
            with import_gate.importing():
                module = importlib.import_module(f".{module_of[name]}", package["__name__"])
            return package.setdefault(name, getattr(module, name))
        path = f"{package['__name__']}.{name}"
        if name.isidentifier() and not name.startswith("__"):
            try:
                with import_gate.importing():
                    return importlib.import_module(path)  # which also finds old paths
            except ModuleNotFoundError as missing:
                if missing.name != path:
                    raise
        raise AttributeError(f"module {package['__name__']!r} has no attribute {name!r}")

    package["__getattr__"] = load
    if names:
        package.update(__all__=list(module_of), __dir__=lambda: package["__all__"])
