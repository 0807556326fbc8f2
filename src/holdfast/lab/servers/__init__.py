"""Starts real servers for tests and benchmarks. They run on free local ports and keep their data in a given folder."""

from .server import NotInstalled as NotInstalled
from .server import ServerProcess as ServerProcess
from .server import eventually as eventually
from .server import free_port as free_port
