"""From a host's name to its addresses. The engines and the store ask here, wherever their drivers allow it.

The system's resolver has no timeout and cannot be cancelled. So each look-up has a thread of its own, which a caller
may stop waiting for. A process has one look-up for each name at a time, and its answer serves later attempts too.

Without an answer, the last good one serves. That is a guess, since the address may be another server's by now. So the
engines tell `check_server` whom they have reached, and `follow` ends such a connection once the name leads elsewhere.
"""

import contextlib
import itertools
import socket
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from importlib import import_module

from .._util import forks
from .._util.clock import monotonic
from .._util.contexts import try_start_thread
from .._util.messages import NAME_UNANSWERED
from .._util.thread_queue import ThreadQueue
from ..errors import Unavailable
from .socket_handle import SocketHandle

import_module("encodings.idna")  # else the first look-up of a host imports it: see `Engine.blocking_link`

FRESH_WAIT_S = 0.25
"""If a name has a last good answer, that serves once a look-up has taken this long."""

STALE_S = 60.0
"""An answer of this age is stale: the name may well have moved since."""

STALE_WAIT_S = 2.0
"""Replaces `FRESH_WAIT_S` for a stale answer, unless the previous look-up has failed."""

PREFERRED_S = 30.0
"""How long a preference lasts. After that the resolver's order counts again, which may spread clients over servers."""

LATE_ANSWER_S = 5.0
"""For this long, an answer that came too late for an attempt is no guess for the next ones.

Otherwise a slow name server could never confirm a new server, and one whose answers vary would end each connection.
"""

REFUTED_S = 0.5
"""Servers are still checked for this long after a guess was refuted, since a stranger's reply may have been read."""

ASK_AGAIN_S = 1.0
"""The pause between the look-ups of a name while a connection rests on a guess."""

MOST_NAMES = 1024
MOST_TRAITS = 1024

# These say that the name server has answered. A name that was deleted must not lead to whoever has its address now.
_NO_SUCH_NAME = {socket.EAI_NONAME, vars(socket).get("EAI_NODATA", socket.EAI_NONAME)}


class LookUpTimeoutError(TimeoutError):
    """Raised if a name has no last good answer, and its look-up is still running."""


class LookUpBlockedError(OSError):
    """Raised if a replacement of `socket.getaddrinfo` forbids the look-up, as in tests that block sockets."""


class _Name:
    """What this process knows about one name. Threads share it without a mutex; a race costs a second look-up."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.addresses: Sequence[str] = ()
        self.answered_at: float | None = None  # None unless the previous look-up has succeeded
        self.preferred = ""
        self.preferred_until = 0.0
        self.look_up: LookUp | None = None
        self.fresh_until = 0.0  # see `LATE_ANSWER_S`
        self.is_guessed = False  # whether the last answer has served as a guess
        self.refuted_until = 0.0  # see `REFUTED_S`
        self.traits: dict[Hashable, object] = {}  # see `check_server`
        self.unconfirmed: dict[SocketHandle, str] = {}  # the address of each connection that rests on a guess
        self.is_followed = False  # whether a thread repeats the look-up for those

    def settle(self) -> None:
        """End the connections that rest on a guess which the latest answer refutes. The others are confirmed."""
        for handle, address in self.unconfirmed.copy().items():
            if address not in self.addresses:
                self.refuted_until = monotonic() + REFUTED_S
                handle.shut_down()
            self.unconfirmed.pop(handle, None)


class _Guess(str):
    """An address that ``name`` had at an earlier look-up."""

    __slots__ = ("name",)
    name: _Name


def _guess(name: _Name, address: str) -> str:
    guess = _Guess(address)
    guess.name = name
    return guess


_names: dict[str, _Name] = {}


class LookUp:
    """One call of the system's resolver."""

    def __init__(self, name: _Name) -> None:
        self._name = name
        self._began = monotonic()
        answered_at = name.answered_at
        is_stale = answered_at is not None and self._began - answered_at > STALE_S
        self._awaited_until = self._began + (STALE_WAIT_S if is_stale else FRESH_WAIT_S)
        self._error: OSError | None = None
        self._is_answered = False
        self._is_late = False
        self.is_done = False
        self.on_done: set[Callable[[], object]] = set()
        """The look-up's thread calls these. Whoever adds one has to read ``is_done`` afterwards."""

    def start(self) -> None:
        if not try_start_thread(self.run, "holdfast-look-up"):
            self.run()

    def run(self) -> None:
        name = self._name
        try:
            found = socket.getaddrinfo(name.host, None, 0, socket.SOCK_STREAM)
            name.addresses = _by_turns([_text_of(address) for *_, address in found])
            name.answered_at = monotonic()
            name.fresh_until = monotonic() + LATE_ANSWER_S if self._is_late or name.is_guessed else 0.0
            self._is_answered = True
            name.settle()
            name.is_guessed = False  # only now, or `check_server` would pass a stranger that is still connected
        except OSError as error:
            name.fresh_until = 0.0
            name.answered_at = None
            self._error = error
            if isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME:
                name.addresses = ()
        except ValueError as error:  # no valid name, such as one with an empty label
            self._error = socket.gaierror(socket.EAI_NONAME, str(error))
        except Exception as error:
            self._error = LookUpBlockedError(unresolved(name.host, repr(error)))
        finally:
            self.is_done = True
            for callback in self.on_done.copy():
                callback()

    def wait_s(self, timeout_s: float) -> float:
        """Return how long a caller waits for this look-up, if it has ``timeout_s`` to connect."""
        if self.is_done:
            return 0.0
        if not self._name.addresses:
            return timeout_s
        return max(0.0, min(timeout_s / 2, self._awaited_until - monotonic()))

    def wait(self, timeout_s: float) -> list[str]:
        """Block for at most `wait_s`, and return the `result`."""
        done: ThreadQueue[None] = ThreadQueue()

        def wake() -> None:
            done.put(None)

        try:
            self.on_done.add(wake)
            done.wait(self.wait_s(timeout_s))
        finally:
            self.on_done.discard(wake)
        return self.result()

    def result(self) -> list[str]:
        """Return the last good answer. Without one, raise the resolver's error, or `TimeoutError` if it still runs."""
        name = self._name
        is_fresh = self._is_answered or monotonic() < name.fresh_until  # read first, since an answer may just arrive
        self._is_late = not self.is_done
        if known := name.addresses:
            if not is_fresh:
                name.is_guessed = True
                known = [_guess(name, address) for address in known]
            preferred = name.preferred if monotonic() < name.preferred_until else ""
            return sorted(known, key=lambda address: address != preferred)
        if isinstance(self._error, socket.gaierror):
            raise socket.gaierror(self._error.errno, unresolved(name.host, self._error.strerror or str(self._error)))
        if self._error is not None:
            raise type(self._error)(*self._error.args)  # each caller gets its own traceback
        waited_s = monotonic() - self._began
        raise LookUpTimeoutError(f"{NAME_UNANSWERED} {name.host} in {waited_s:.1f} s")


def unresolved(host: str, why: str) -> str:
    """Return the message for a failed look-up. The resolver's own names neither the host nor what was tried."""
    return f"the host name {host} could not be resolved ({why})"


def is_numeric(host: str) -> bool:
    try:
        socket.inet_pton(family_of(host), host.partition("%")[0])
    except OSError, ValueError:
        return False
    return True


def canonical_host(host: str) -> str:
    """Return the usual spelling of an IP address, without its scope, or a name as it is."""
    if not is_numeric(host):
        return host
    family = family_of(host)
    return socket.inet_ntop(family, socket.inet_pton(family, host.partition("%")[0]))


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def begin(host: str) -> LookUp:
    """Return the running look-up of ``host``, or begin one. Each new connection asks anew, since a name may move."""
    forks.check()
    if host not in _names and len(_names) >= MOST_NAMES:
        _names.pop(next(iter(_names.copy())), None)
    return _begin(_names.setdefault(host, _Name(host)))


def _begin(name: _Name) -> LookUp:
    look_up = name.look_up
    if look_up is None or look_up.is_done:
        look_up = LookUp(name)
        look_up.start()
        name.look_up = look_up  # only now, or an interrupt could leave a look-up that never runs
    return look_up


def addresses(host: str, timeout_s: float) -> list[str]:
    """Return the numeric addresses of ``host`` in the order in which to try them. Raises `OSError`."""
    return [host] if is_numeric(host) else begin(host).wait(timeout_s)


def follow(address: str, fd: int) -> None:
    """Note a new connection to one of `addresses`. If that was a guess, it ends once the name resolves elsewhere."""
    if not isinstance(address, _Guess):
        return
    name = address.name
    name.unconfirmed[SocketHandle(fd)] = address
    if not name.is_guessed or address not in name.addresses:  # the answer has come while the socket was connecting
        name.settle()
    elif not name.is_followed:
        try_start_thread(lambda: _ask_until_settled(name), "holdfast-look-up")


def _ask_until_settled(name: _Name) -> None:
    pause: ThreadQueue[None] = ThreadQueue()
    while name.unconfirmed and not name.is_followed:
        name.is_followed = True
        pause.wait(ASK_AGAIN_S)
        for handle in name.unconfirmed.copy():
            if not handle.is_open():
                name.unconfirmed.pop(handle, None)
        if name.unconfirmed:
            _begin(name)
        name.is_followed = False  # before the loop's test, so that a new connection is seen there or starts a thread


def check_server(host: str, traits: Mapping[Hashable, object], former: Collection[object] = ()) -> None:
    """Record which server ``host`` has led to. Raises `Unavailable` if a guess has led to another than before.

    ``traits`` identify the server or its data, and one unchanged value is proof enough. None stands for a trait that
    the server lacks. ``former`` has values that it is known to have had before a restart.
    """
    name = _names.get(host)
    if name is None:
        return
    known = {key: value for key in traits if (value := name.traits.get(key)) is not None}
    if known and not any(value == traits[key] or value in former for key, value in known.items()):
        refuse_guess(host)
    if len(name.traits) >= MOST_TRAITS:
        name.traits.pop(next(iter(name.traits.copy())), None)
    name.traits.update(traits)


def is_awaited(host: str) -> bool:
    """Return whether ``host`` has no address yet, and is being looked up."""
    name = _names.get(host)
    return name is not None and not name.addresses and name.look_up is not None and not name.look_up.is_done


def is_guessed(host: str) -> bool:
    """Return whether a connection to ``host`` may rest on a guess."""
    name = _names.get(host)
    return name is not None and (name.is_guessed or monotonic() < name.refuted_until)


def refuse_guess(host: str) -> None:
    """Raise `Unavailable` if a guess may have led to the server at ``host``, which the caller does not recognize."""
    if is_guessed(host):
        begin(host)  # a retry on an open connection would not ask
        raise Unavailable(
            f"the last known address of {host} leads to another server, or to one without its data; "
            "the client waits for the name server to confirm the address"
        )


def host_in(where: str) -> str:
    """Return the name in ``host:port``."""
    return where.rpartition(":")[0]


def prefer(host: str, address: str) -> None:
    """Have ``address`` tried first for a while, if ``host`` still has it."""
    with contextlib.suppress(KeyError):
        name = _names[host]
        name.preferred = address
        name.preferred_until = monotonic() + PREFERRED_S


def pass_over(host: str, address: str) -> None:
    """Have the address after this one tried first, since this one has not led to a working connection in time."""
    name = _names.get(host)
    known = name.addresses if name else ()
    if address in known:
        prefer(host, known[(known.index(address) + 1) % len(known)])


def _text_of(address: Sequence[object]) -> str:
    scope = address[3] if len(address) > 3 else 0
    return f"{address[0]}%{scope}" if scope else str(address[0])


def _by_turns(found: Sequence[str]) -> list[str]:
    """Let the two families take turns, beginning with the resolver's first choice (RFC 8305, section 4)."""
    distinct = [*dict.fromkeys(found)]
    first = [address for address in distinct if family_of(address) == family_of(distinct[0])]
    second = [address for address in distinct if address not in first]
    return [address for pair in itertools.zip_longest(first, second) for address in pair if address]


def _forget_threads() -> None:
    for name in _names.values():
        name.look_up = None
        name.is_followed = False
        name.unconfirmed.clear()  # these connections are the parent's


forks.in_child(_forget_threads)
