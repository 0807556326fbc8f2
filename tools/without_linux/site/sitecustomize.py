"""Makes Linux look like macOS to holdfast, in every Python that has this folder in its PYTHONPATH.

holdfast and its tests see the platform "darwin". Other libraries see Linux, since they would load Apple's frameworks.
Only holdfast loses /proc and /sys: the tests observe processes through them. Modules are changed as they are imported,
so that a test can still see which of them holdfast loads.
"""

import _weakref
import builtins
import errno
import io
import os
import sys
import time

PLATFORM = sys.platform
SEE_DARWIN = ("holdfast.", "tests.", "_pytest.monkeypatch.", "multiprocessing.context.")
"""The packages and modules that see "darwin". The last one then makes `spawn` its default."""

LINUX_FOLDERS = ("/proc/", "/sys/", "/dev/shm/")

PATH_BYTES = 103  # `sun_path` has 104, with the final zero
DATAGRAM_BYTES = 2048  # net.local.dgram.maxdgram, the default of SO_SNDBUF
QUEUE_BYTES = 4096  # net.local.dgram.recvspace, the default of SO_RCVBUF
OPEN_MAX = 10240

PROGRAMS = {
    "/usr/sbin/sysctl -n kern.bootsessionuuid": "cat /proc/sys/kernel/random/boot_id",
    "/sbin/mount": (
        "echo '/dev/disk3s1s1 on / (apfs, sealed, local, read-only, journaled)';"
        "echo '//ada@files/team on /Volumes/Our Team (smbfs, nodev, nosuid, mounted by ada)'"
    ),
}
"""The commands of macOS that holdfast runs, and shell code that answers as they do."""


def fail(code, *path):
    raise OSError(code, os.strerror(code), *path)


def remove(module, *names):
    for name in names:
        vars(module).pop(name, None)
        if name in vars(module).get("__all__", ()):
            module.__all__.remove(name)


class System(type(sys)):
    """The module `sys`, whose ``platform`` depends on who asks."""

    _set = None

    @property
    def platform(self):
        asker = sys._getframe(1).f_globals.get("__name__")
        return self._set or ("darwin" if f"{asker}.".startswith(SEE_DARWIN) else PLATFORM)

    @platform.setter
    def platform(self, value):
        # A test that has patched the platform restores it to what `monkeypatch` saw.
        self._set = None if value == "darwin" else value


def is_called_by_holdfast():
    """Return whether the nearest caller outside the standard library is holdfast."""
    frame = sys._getframe()
    while frame is not None:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package != __name__ and package not in sys.stdlib_module_names:
            return package == "holdfast"
        frame = frame.f_back
    return False


def is_hidden(path):
    is_path = isinstance(path, str | bytes | os.PathLike)
    return is_path and f"{os.fsdecode(path)}/".startswith(LINUX_FOLDERS) and is_called_by_holdfast()


def hiding(function):
    """Return ``function`` as it behaves where its first argument, a path in Linux's own folders, does not exist."""

    def call(*arguments, **options):
        if not arguments or not is_hidden(arguments[0]):
            return function(*arguments, **options)
        return False if function.__name__ == "access" else fail(errno.ENOENT, arguments[0])

    wrapper = staticmethod(call)  # like a built-in function, it must not become a method in a class
    for able in (os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if function in able:
            able.add(wrapper)
    return wrapper


def hide_folders():
    # An audit hook would be shorter. But with one, Python 3.11 can fail to start threads while coverage is measured.
    builtins.open = io.open = hiding(open)
    for name in ("open", "stat", "readlink", "access", "listdir", "scandir"):
        setattr(os, name, hiding(getattr(os, name)))


def change_clocks():
    """On macOS, CLOCK_MONOTONIC goes on in sleep, and `time.monotonic` does not. So their readings differ."""
    time.CLOCK_MONOTONIC = time.CLOCK_MONOTONIC_RAW = time.CLOCK_BOOTTIME
    time.CLOCK_UPTIME_RAW = 1  # Linux's CLOCK_MONOTONIC
    remove(time, "CLOCK_BOOTTIME", "CLOCK_TAI")
    monotonic = time.monotonic
    time.monotonic = staticmethod(lambda: monotonic() + 86400)


def change_socket(socket):
    """Apply the rules of XNU's Unix sockets, but for the length of a queue, which stays Linux's."""
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    remove(socket, "TCP_KEEPIDLE", "TCP_USER_TIMEOUT", "TCP_QUICKACK", "TCP_CORK", "MSG_NOSIGNAL")
    plain = socket.SocketType
    defaults = {
        (socket.SOL_SOCKET, socket.SO_SNDBUF): DATAGRAM_BYTES,
        (socket.SOL_SOCKET, socket.SO_RCVBUF): QUEUE_BYTES,
    }
    buffers = {}

    def is_datagram(sock):
        return sock.family == socket.AF_UNIX and sock.type == socket.SOCK_DGRAM

    def checked(sock, address):
        if sock.family == socket.AF_UNIX and len(os.fsencode(address)) > PATH_BYTES:
            raise OSError("AF_UNIX path too long")
        return address

    def setsockopt(sock, level, option, *value):
        plain.setsockopt(sock, level, option, *value)
        if (level, option) in defaults and is_datagram(sock):
            buffers.setdefault(_weakref.ref(sock, buffers.pop), {})[level, option] = value[0]

    def getsockopt(sock, level, option, *size):
        if (level, option) in defaults and is_datagram(sock):
            return {**defaults, **buffers.get(_weakref.ref(sock), {})}[level, option]
        return plain.getsockopt(sock, level, option, *size)

    def sending(function):
        def send(sock, data, *rest):
            if not is_datagram(sock):
                return function(sock, data, *rest)
            if len(data) > getsockopt(sock, socket.SOL_SOCKET, socket.SO_SNDBUF):
                fail(errno.EMSGSIZE)
            try:
                return function(sock, data, *rest)
            except BlockingIOError:
                fail(errno.ENOBUFS)

        return send

    def shutdown(sock, how):
        sock.getpeername()  # raises ENOTCONN, as macOS does for a socket that is not connected
        plain.shutdown(sock, how)

    socket.socket.bind = lambda sock, address: plain.bind(sock, checked(sock, address))
    socket.socket.connect = lambda sock, address: plain.connect(sock, checked(sock, address))
    socket.socket.setsockopt = setsockopt
    socket.socket.getsockopt = getsockopt
    socket.socket.send = sending(plain.send)
    socket.socket.sendto = sending(plain.sendto)
    socket.socket.shutdown = shutdown


def change_subprocess(subprocess):
    start = subprocess.Popen.__init__

    def start_as_on_macos(process, args, *rest, **options):
        code = PROGRAMS.get(" ".join(map(str, args))) if isinstance(args, list | tuple) else None
        start(process, args if code is None else ["/bin/sh", "-c", f"PATH=/usr/bin:/bin; {code}"], *rest, **options)

    subprocess.Popen.__init__ = start_as_on_macos


def change_resource(resource):
    """On macOS, the hard limit on open files is infinite, but a soft one above OPEN_MAX can be refused."""
    get, set_ = resource.getrlimit, resource.setrlimit

    def getrlimit(kind):
        soft, hard = get(kind)
        return soft, resource.RLIM_INFINITY if kind == resource.RLIMIT_NOFILE and hard >= OPEN_MAX else hard

    def setrlimit(kind, limits):
        soft, hard = limits
        if kind == resource.RLIMIT_NOFILE and soft > max(OPEN_MAX, get(kind)[0]) and is_called_by_holdfast():
            raise ValueError("current limit exceeds maximum limit")
        set_(kind, (soft, get(kind)[1] if hard == resource.RLIM_INFINITY else hard))

    resource.getrlimit = getrlimit
    resource.setrlimit = setrlimit


class ChangeAtImport:
    """A finder that lets Python load a module, and then changes it."""

    def __init__(self, changes):
        self._changes = changes
        for name in changes.keys() & sys.modules.keys():
            changes.pop(name)(sys.modules[name])

    def find_spec(self, name, path=None, target=None):
        if name not in self._changes:
            return None
        spec = next(filter(None, (finder.find_spec(name, path) for finder in sys.meta_path if finder is not self)))
        spec.loader = ChangingLoader(spec.loader, self._changes[name])
        return spec


class ChangingLoader:
    def __init__(self, loader, change):
        self._loader = loader
        self._change = change

    def __getattr__(self, name):
        return getattr(self._loader, name)

    def exec_module(self, module):
        self._loader.exec_module(module)
        self._change(module)


sys.__class__ = System
remove(sys, "platform")
remove(os, "memfd_create", "sched_getaffinity", "sched_setaffinity", "pidfd_open", "eventfd", "pipe2", "fdatasync")
hide_folders()
change_clocks()
CHANGES = {
    "socket": change_socket,
    "subprocess": change_subprocess,
    "resource": change_resource,
    "fcntl": lambda fcntl: remove(fcntl, "F_OFD_SETLK", "F_OFD_SETLKW", "F_OFD_GETLK", "F_SETPIPE_SZ"),
}
sys.meta_path.insert(0, ChangeAtImport(CHANGES))

if os.environ.get("COVERAGE_PROCESS_START"):
    import coverage

    coverage.process_startup()  # older versions of coverage do not start by themselves
