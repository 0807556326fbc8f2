"""What the running thread's call stack says about who holds a lock. A plain lock that is free only notes its `Site`.

Hosts run many jobs in one thread, and most do not mark them with `holdfast.work`. What is inferred about jobs and
generators only keeps a caller out, refuses it, or tells a holder. `Origin.encloses_caller`, `Entrant` and
`was_exit_interrupted` infer nothing: they compare frames and objects.

More frames are read for reentrant locks, for blocks that are entered by hand, after an interrupted exit, and when a
client closes. Only an interrupted exit in code whose bytecode cannot be read walks the heap.
"""

# pyright: reportPrivateUsage=false

import gc
import os
import sys
import weakref
from collections.abc import Callable, Hashable, Iterable, Mapping
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from itertools import pairwise
from types import CodeType, FrameType

from . import threads_and_tasks
from .jobs import running_job
from .statements import entering, is_lookup, is_readable, warn_of_unreadable_code

_GENERATOR = CO_GENERATOR | CO_ASYNC_GENERATOR
_ASYNC = CO_COROUTINE | CO_ASYNC_GENERATOR

_OWN_ENTRIES = ("__enter__", "__aenter__")
_STACK_ENTRIES = ("enter_context", "enter_async_context")
_ENTRIES = {*_OWN_ENTRIES, *_STACK_ENTRIES}
_EXITS = ("__exit__", "__aexit__")

_REACH = 8
"""How many callers of an `ExitStack` are searched for a wrapper around it. Mostly there is none, however far out."""

type _Place = tuple[int, CodeType]
"""A frame's id and code. The frame itself would keep its variables alive, and so a generator that holds a lock."""


type Site = tuple[int, CodeType, int, _Place | None]
"""Where an exit was looked up: a frame's id, code and offset, and the generator with which the block can move.

Only this module looks inside. Each ``with`` statement makes one, and an instance of a class would cost more.
"""


def site_of_lookup() -> Site | None:
    """Return the site of the code that has called the caller, which is the descriptor of an exit."""
    try:
        frame = sys._getframe(2)
    except ValueError:  # a thread that runs only compiled code
        return None
    code = frame.f_code
    return id(frame), code, frame.f_lasti, _movable_generator(frame) if code.co_flags & _GENERATOR else None


def _movable_generator(generator: FrameType) -> _Place | None:
    """Return the generator that can take a block of ``generator`` to another thread or task, or None."""
    helper = generator.f_back
    user = helper.f_back if helper is not None and _module(helper) == "contextlib" else None
    if user is None or not entering((user,)):
        return _place(generator)
    # The generator of a `@contextmanager` is as bound to its place as the statement that enters it.
    return _movable_generator(user) if user.f_code.co_flags & _GENERATOR else None


def may_end_elsewhere(site: Site | None, *, stops_loop: bool) -> bool:
    """Return False only if it is certain that the block of ``site`` will not end before the running code goes on.

    A wait that ``stops_loop`` also keeps all asynchronous generators from being finished.
    """
    if site is None:
        return True
    _, code, at, generator = site
    if not is_lookup(code, at):  # only a statement keeps its exit to itself
        return True
    if generator is None:
        return False
    _, generator_code = generator
    is_stopped = stops_loop and generator_code.co_flags & CO_ASYNC_GENERATOR
    return not is_stopped and generator not in map(_place, _frames())


def was_exit_interrupted(site: Site | None, method: Callable[..., object], block: object) -> bool:
    """Return whether an exit that is being dropped was due, although ``method`` of its ``block`` has run no line."""
    if site is not None:
        frame_id, code, at, _ = site
        if is_lookup(code, at):  # a running function drops the exit of its statement only at the block's end
            return (frame_id, code) in map(_place, _frames())
    # Compiled code leaves signals to the next Python function, which is often this very method. Only the frame in the
    # exception's traceback proves that call, and only a walk of the heap finds the frame.
    return any(type(found) is FrameType and found.f_code is method.__code__ for found in gc.get_referrers(block))


class Origin:
    """Where a reentrant lock was acquired: for a block if ``in_block``, or else by a call of ``acquire()``."""

    __slots__ = ("_around", "_generators", "_job", "may_move")

    def __init__(self, site: Site | None, *, in_block: bool) -> None:
        frames = _frames()
        own = _of_running_task(frames) if in_block else []
        # Only a frame that stands at a statement counts. Cython's code has no frames, so the nearest may be that of a
        # pool or an event loop, which also runs other work.
        statements = entering(own)
        may_be_statement = bool(statements or _unread_entering(own))
        if not statements and (may_be_statement or _is_frameless(site, own)):
            warn_of_unreadable_code()
        around = list(statements)
        for called, caller in pairwise(own):
            if called.f_code.co_name in _STACK_ENTRIES and caller.f_code.co_flags & _GENERATOR:
                around.append(caller)
        self._around = set(around)
        """The frames whose code is inside the block: those of its ``with`` statement, of the statements that enter it
        through wrappers and helpers, and of a generator that enters it on an `ExitStack`.
        """
        # The order of a set of frames depends on their addresses, and a simulated run must repeat line by line.
        self.may_move = any(frame.f_code.co_flags & _GENERATOR for frame in around)
        """Whether the block is in a generator, which any thread or task may resume."""
        self._job = running_job(frames)
        # A fixture of pytest is like a block around its test.
        is_fixture = "pytest" in sys.modules and os.environ.get("PYTEST_CURRENT_TEST", "").endswith("(setup)")
        self._generators = _generators(frames) if may_be_statement and not is_fixture else []

    def encloses_caller(self) -> bool:
        """Return whether the running code was called from inside the block."""
        return not self._around.isdisjoint(_of_running_task(_frames()))

    def seems_other_work(self) -> bool:
        """Return whether the caller, which is in the same thread, runs another job, or another generator."""
        frames = _frames()
        if self._generators and self._generators[0] not in map(_place, frames):
            asking = _generators(frames)
            if asking and asking[0] not in self._generators:  # the generators that consume it are the same work
                return True
        if self._job is None:
            return False
        # Some code of a job runs after the call that marks it, such as a response that uWSGI streams.
        running = running_job(frames)
        return self._job() is None if running is None else running is not self._job


class Entrant:
    """Who has called a lock's ``__enter__`` by hand: the wrappers that pass the call on, and their ``with`` statement.

    The call of ``__exit__`` comes through the same wrappers, from the same statement, in whichever thread or task.
    """

    __slots__ = ("_unread", "_wrappers", "route", "statement")

    def __init__(self, key: str) -> None:
        self.statement: tuple[int, int, int] | None = None
        self._unread: tuple[_Place, ...] = ()
        self.route: Hashable = None
        """The lock's ``key``, the wrappers, and their statement or `ExitStack`. None if there is neither."""
        self._wrappers: list[weakref.ref[object]] = []
        route: tuple[object, ...] = (key,)
        frames, statement = _up_to_statement()
        for frame in frames:
            name = frame.f_code.co_name
            if name in _ENTRIES and frame is not statement:
                wrapper = _receiver(frame)
                route += (id(wrapper),)
                self.route = route if name in _STACK_ENTRIES and wrapper is not None else None
                # The reference is weak, since a wrapper may have a generator that is to be closed when it is dropped.
                if type(wrapper).__weakrefoffset__:
                    self._wrappers.append(weakref.ref(wrapper))
        if statement is not None:
            self.statement = _line(statement)
            self.route = route, self.statement
        elif unread := _unread_entering(frames):
            self._unread = tuple(map(_place, unread))
            warn_of_unreadable_code()

    def is_route_stale(self) -> bool:
        """Return whether an id in the route may be another object's by now, as after `ExitStack.pop_all`."""
        return any(reference() is None for reference in self._wrappers)

    def may_be_exiting_unread(self) -> bool:
        """Return whether a function that cannot be read has entered the wrapper, and has called the running code."""
        return bool(self._unread) and any(_place(frame) in self._unread for frame in _frames())

    def clues(self) -> list[object]:
        """Return what an exit is recognised by: the line of the statement, and the ids of the wrappers."""
        wrappers = [reference() for reference in self._wrappers]
        clues: list[object] = [id(wrapper) for wrapper in wrappers if wrapper is not None]
        return clues if self.statement is None else [*clues, self.statement]


def _up_to_statement() -> tuple[list[FrameType], FrameType | None]:
    """Return the frames that are calling a lock's ``__enter__``, and the last of them if it does so for a statement."""
    frames: list[FrameType] = []
    statement = None
    reach = sys.maxsize
    frame = _caller_of_method(_OWN_ENTRIES)
    while frame is not None and reach:
        frames.append(frame)
        if entering((frame,)):
            statement = frame
            break
        name = frame.f_code.co_name
        if name in _ENTRIES:
            reach = _REACH if name in _STACK_ENTRIES else sys.maxsize
        else:
            reach -= 1
        frame = frame.f_back
    own = _of_running_task(frames)
    return own, statement if own is frames else None


def _caller_of_method(names: tuple[str, ...]) -> FrameType | None:
    """Return the frame that has called the lock's own entry or exit, which is the innermost method with such a name."""
    # Python makes an object for each frame that is looked at. The method is never nearer than this.
    frame: FrameType | None = sys._getframe(4)
    while frame is not None and frame.f_code.co_name not in names:
        frame = frame.f_back
    return frame and frame.f_back


def on_route[T](key: str, by_route: Mapping[Hashable, T]) -> T | None:
    """Return the value for the `Entrant.route` by which the running call of ``__exit__`` has come, or None."""
    route: tuple[object, ...] = (key,)
    frame = _caller_of_method(_EXITS)
    while frame is not None:
        found = by_route.get((route, _line(frame)))
        if found is None and frame.f_code.co_name in _EXITS:
            route += (id(_receiver(frame)),)
            found = by_route.get(route)
        if found is not None:
            return found
        frame = frame.f_back
    return None


def exiting(entrants: Iterable[Entrant]) -> list[Entrant]:
    """Return those of ``entrants`` that the running call of ``__exit__`` is known to come from, if there are any."""
    frames = _frames()
    lines = {*map(_line, frames)}  # Python counts the end of a block as a part of its `with` line
    by_clue: dict[object, list[Entrant]] = {}
    for entrant in entrants:
        if entrant.statement is None or entrant.statement in lines:  # or else only its wrapper is the same
            for clue in entrant.clues():
                by_clue.setdefault(clue, []).append(entrant)
    known: list[Entrant] = []
    for frame in frames if by_clue else ():
        matching = by_clue.get(_line(frame), [])
        if not matching and frame.f_code.co_name in _EXITS:
            matching = by_clue.get(id(_receiver(frame)), [])
        # A wrapper may be shared, and a statement may have several. So each frame narrows what the inner ones left.
        known_so_far = set(known)
        narrowed = [entrant for entrant in matching if entrant in known_so_far]
        known = narrowed or known or matching
        if len(known) == 1:
            break
    return known


def is_in_job() -> bool:
    return running_job(_frames()) is not None


def _frames() -> list[FrameType]:
    """Return the frames of the running thread outside the caller, whose own would refer to itself through the list."""
    found: list[FrameType] = []
    frame = sys._getframe(1).f_back
    while frame is not None:
        found.append(frame)
        frame = frame.f_back
    return found


def _place(frame: FrameType) -> _Place:
    return id(frame), frame.f_code


def _line(frame: FrameType) -> tuple[int, int, int]:
    return id(frame), id(frame.f_code), frame.f_lineno


def _receiver(frame: FrameType) -> object:
    """Return the ``self`` of a method's frame, whatever it is called, or None."""
    code = frame.f_code
    return frame.f_locals.get(code.co_varnames[0]) if code.co_argcount else None


def _unread_entering(frames: list[FrameType]) -> list[FrameType]:
    """Return the frames that are calling ``__enter__`` and cannot be read. Each may stand at a statement."""
    callers = [caller for called, caller in pairwise(frames) if called.f_code.co_name in _OWN_ENTRIES]
    return [caller for caller in callers if not is_readable(caller)]


def _is_frameless(site: Site | None, frames: list[FrameType]) -> bool:
    """Return whether one call has both looked an exit up and entered, as a function that Cython has compiled does."""
    return site is not None and site[:3] in [(id(frame), frame.f_code, frame.f_lasti) for frame in frames]


def _of_running_task(frames: list[FrameType]) -> list[FrameType]:
    """Leave out the frames of the task that is starting the running one. An eager task begins on top of those."""
    task = threads_and_tasks.running_asyncio_task()
    if task is None:
        return frames
    root = getattr(task.get_coro(), "cr_frame", None)  # an `anext()` has none
    for count, frame in enumerate(frames[:-1], 1):
        if frame is root or frame.f_code.co_name == "create_task":
            starter = frame.f_back
            while starter is not None and not starter.f_code.co_flags & _ASYNC:
                starter = starter.f_back
            return frames if starter is None else frames[:count]
    return frames


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_ours(frame: FrameType) -> bool:
    """Return whether a frame acquires a lock for its caller. That of a decorated function has the block itself."""
    return _module(frame).startswith("holdfast.") and frame.f_code.co_name != "locked"


def _generators(frames: list[FrameType]) -> list[_Place]:
    """Return the generator that asks for a lock, and then those that it runs in. Return none if a function asks."""
    found: list[_Place] = []
    is_asker_known = False
    for frame in frames:
        code = frame.f_code
        if code.co_flags & _GENERATOR and code.co_name != "<genexpr>":
            found.append(_place(frame))
        elif is_asker_known:
            continue
        elif _is_ours(frame) or _module(frame) == "contextlib" or code.co_name in _OWN_ENTRIES:
            found.clear()  # a context manager asks for the code that enters it
        elif found:  # the first code outside the generators: from here on, only their consumers are collected
            is_asker_known = True
        else:  # a plain function asks
            break
    return found
