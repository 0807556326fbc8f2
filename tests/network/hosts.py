"""The rig's network: a namespace for the servers, and one for each client's host, with a cable between them."""

import contextlib
import itertools
import os
import shutil
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.network.name_server import Answers, NameServer

SERVER = "192.0.2.1"
SPARE = "192.0.2.2"
"""A second address of every server."""
NAME_SERVER = "192.0.2.53"

ESTABLISHED = "01"
"""The state of an open connection in /proc/net/tcp."""

# When the first process of a PID namespace ends, the kernel ends all others. So no server outlives the rig.
UNSHARE = ("unshare", "--net", "--mount", "--propagation=private", "--pid", "--mount-proc", "--fork", "--kill-child")

# The servers listen on loopback and trust only loopback, so both ends of a connection are translated.
# The filters stand outside the translation, and see the addresses that a host sees.
RULES = """
table ip rig {
    set dropped { type ipv4_addr . ipv4_addr; }
    set forgotten { type ipv4_addr . inet_service; }
    set broken { type ipv4_addr . inet_service; }
    map diverted { type ipv4_addr : inet_service; }
    chain from_hosts {
        type filter hook prerouting priority -300;
        ip saddr . ip daddr @dropped drop
        ip saddr . tcp sport @forgotten drop
        ip saddr . tcp sport @broken reject with tcp reset
    }
    chain to_hosts {
        type filter hook postrouting priority 300;
        ip daddr . ip saddr @dropped drop
        ip daddr . tcp dport @forgotten drop
    }
    chain to_loopback {
        type nat hook prerouting priority -100;
        ip protocol tcp dnat to 127.0.0.1 : ip saddr map @diverted
        iifname "host*" ip protocol tcp dnat to 127.0.0.1
    }
    chain from_loopback {
        type nat hook input priority 100;
        iifname "host*" ip protocol tcp snat to 127.0.0.1
    }
    # MongoDB checks that the address which it announces leads to itself.
    chain own {
        type nat hook output priority -100;
        ip daddr 192.0.2.1 ip protocol tcp dnat to 127.0.0.1
    }
}
"""


def obstacle() -> str | None:
    """Return why the rig cannot run on this machine, if it cannot."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "the network rig needs root on Linux"
    if missing := [name for name in ("unshare", "nsenter", "ip", "nft", "openssl") if not shutil.which(name)]:
        return f"the network rig needs {', '.join(missing)} (make servers)"
    trial = subprocess.run([*UNSHARE, "nft", "-f", "-"], input=RULES, capture_output=True, text=True, check=False)
    return f"the network rig needs namespaces and nftables: {trial.stderr.strip()}" if trial.returncode else None


def namespaces() -> list[str]:
    """Return the ids of this process's network and mount namespaces."""
    return [os.readlink(f"/proc/self/ns/{kind}") for kind in ("net", "mnt")]


def _run(*command: str, lines: Sequence[str] = ()) -> None:
    subprocess.run(command, input="".join(f"{line}\n" for line in lines), text=True, check=True)


def cover(folder: Path) -> None:
    """Put an empty file system in memory over ``folder``."""
    _run("mount", "--no-mtab", "-t", "tmpfs", "none", str(folder))


class Host:
    """A client's machine. What happens to its packets and look-ups affects no other host."""

    def __init__(self, pid: int, address: str) -> None:
        self._pid = pid
        self.address = address
        self.dns = Answers((SERVER,))
        self.prefix = ("nsenter", f"--net=/proc/{pid}/ns/net")
        """A command that follows these words runs on this host."""

    def drop(self, *addresses: str) -> None:
        """Drop all packets between this host and ``addresses``."""
        self._change("add", "dropped", addresses)

    def restore(self, *addresses: str) -> None:
        self._change("delete", "dropped", addresses)

    def forget_connections(self) -> None:
        """Drop the packets of the open connections, as a firewall does that has forgotten them."""
        self._change("add", "forgotten", self._ports())

    def break_connections(self) -> None:
        """Answer the next packet of each open connection with a reset."""
        self._change("add", "broken", self._ports())

    @contextlib.contextmanager
    def diverted(self, port: int) -> Iterator[None]:
        """Lead all new connections of this host to ``port`` on the servers' side."""
        _run("nft", f"add element ip rig diverted {{ {self.address} : {port} }}")
        yield
        _run("nft", f"delete element ip rig diverted {{ {self.address} }}")

    def most_connections(self) -> int:
        """Return the highest number of open connections to one server."""
        servers = Counter(remote for _, _, remote, state, *_ in self._sockets() if state == ESTABLISHED)
        return max(servers.values(), default=0)

    def _sockets(self) -> list[list[str]]:
        _, *rows = Path(f"/proc/{self._pid}/net/tcp").read_text().splitlines()
        return [row.split() for row in rows]

    def _ports(self) -> list[int]:
        sockets = self._sockets()
        assert sockets, "the host has no connection"
        return [int(local.partition(":")[2], 16) for _, local, *_ in sockets]

    def _change(self, verb: str, name: str, values: Sequence[object]) -> None:
        elements = ", ".join(f"{self.address} . {value}" for value in set(values))
        _run("nft", f"{verb} element ip rig {name} {{ {elements} }}")


class Network:
    """The servers' side. It takes over this process's namespaces, which must differ from those ``outside``."""

    def __init__(self, folder: Path, outside: Sequence[str]) -> None:
        if os.getpid() != 1 or any(own == other for own, other in zip(namespaces(), outside, strict=True)):
            raise RuntimeError("the rig runs only in namespaces of its own: use `make test-network`")
        addresses = [f"address add {address} dev lo" for address in (SERVER, SPARE, NAME_SERVER)]
        _run("ip", "-batch", "-", lines=["link set lo up", *addresses])
        Path("/proc/sys/net/ipv4/conf/all/route_localnet").write_text("1")
        _run("nft", "-f", "-", lines=[RULES])
        _replace_resolver(folder)
        self._name_server = NameServer(NAME_SERVER)
        self._numbers = itertools.count(1)

    @contextlib.contextmanager
    def host(self) -> Iterator[Host]:
        number = next(self._numbers)
        cable = f"host{number}"
        subnet = f"10.{number // 256}.{number % 256}"
        # This process keeps the host's namespace alive until its input is closed.
        keep = ["unshare", "--net", "sh", "-c", "echo; read line"]
        with subprocess.Popen(keep, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
            assert keeper.stdout.readline(), "no namespace for a host"
            host = Host(keeper.pid, f"{subnet}.2")
            near_end = [
                f"link add {cable} type veth peer name eth0 netns {keeper.pid}",
                f"address add {subnet}.1/24 dev {cable}",
                f"link set {cable} up",
            ]
            far_end = [
                "link set lo up",
                f"address add {host.address}/24 dev eth0",
                "link set eth0 up",
                f"route add default via {subnet}.1",
            ]
            _run("ip", "-batch", "-", lines=near_end)
            _run(*host.prefix, "ip", "-batch", "-", lines=far_end)
            self._name_server.answers[host.address] = host.dns
            yield host


def _replace_resolver(folder: Path) -> None:
    files = {
        "resolv.conf": f"nameserver {NAME_SERVER}\n",
        "nsswitch.conf": "hosts: files dns\n",
        "hosts": f"127.0.0.1 localhost {socket.gethostname()}\n",
    }
    for name, text in files.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o644)
        _run("mount", "--no-mtab", "--bind", str(folder / name), f"/etc/{name}")
    if Path("/run/nscd").is_dir():  # glibc would ask that daemon first, which is outside
        cover(Path("/run/nscd"))
