"""A name server that answers each host in its own way."""

import contextlib
import socket
import struct
import threading
from dataclasses import dataclass

HEADER_BYTES = 12
TYPE_A = 1
CLASS_INTERNET = 1
RECURSIVE_REPLY = 0x8180
SERVFAIL = 2
NAME_OF_THE_QUESTION = 0xC000 | HEADER_BYTES
TTL_S = 1


@dataclass
class Answers:
    """What one host is told about every name."""

    addresses: tuple[str, ...]
    delay_s: float = 0.0
    fails: bool = False


class NameServer:
    """Serves until the process ends."""

    def __init__(self, address: str) -> None:
        self.answers: dict[str, Answers] = {}
        """By the address of the host that asks. The servers have no entry, and find each other on loopback."""
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((address, 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            query, asker = self._socket.recvfrom(4096)
            answers = self.answers.get(asker[0], Answers(("127.0.0.1",)))
            threading.Timer(answers.delay_s, self._send, (_reply(query, answers), asker)).start()

    def _send(self, reply: bytes, asker: tuple[str, int]) -> None:
        with contextlib.suppress(OSError):  # the host was cut off or removed meanwhile
            self._socket.sendto(reply, asker)


def _reply(query: bytes, answers: Answers) -> bytes:
    """Build the reply to a query with one question (RFC 1035, section 4.1)."""
    (query_id,) = struct.unpack_from("!H", query)
    name, _, rest = query[HEADER_BYTES:].partition(b"\0")
    (wanted,) = struct.unpack_from("!H", rest)
    addresses = answers.addresses if wanted == TYPE_A and not answers.fails else ()
    flags = RECURSIVE_REPLY | (SERVFAIL if answers.fails else 0)
    header = struct.pack("!6H", query_id, flags, 1, len(addresses), 0, 0)
    question = name + struct.pack("!xHH", wanted, CLASS_INTERNET)
    record = struct.pack("!HHHIH", NAME_OF_THE_QUESTION, TYPE_A, CLASS_INTERNET, TTL_S, 4)
    return header + question + b"".join(record + socket.inet_aton(address) for address in addresses)
