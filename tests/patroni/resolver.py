"""Follows the addresses of a name at a DNS port."""
import contextlib
import socket
import threading
import time

from network import HOST

NXDOMAIN = 3
RECORD_BYTES = 16


class Resolver:
    """Asks every 50 ms. `answers` has the calendar time and the addresses of each answer that is not a failure."""

    def __init__(self, port: int, name: str) -> None:
        labels = b''.join(bytes([len(label)]) + label.encode() for label in [*name.split('.'), ''])
        self.port, self.question = port, bytes.fromhex('000101000001000000000000') + labels + bytes([0, 1, 0, 1])
        self.answers: list[tuple[float, list[str]]] = []
        threading.Thread(target=self.keep_asking, daemon=True).start()

    def keep_asking(self) -> None:
        while True:
            with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as udp:
                udp.settimeout(3)
                udp.sendto(self.question, (HOST, self.port))
                response = udp.recv(512)
                if response[3] in (0, NXDOMAIN):
                    ends = [len(self.question) + RECORD_BYTES * (nth + 1) for nth in range(response[7])]
                    self.answers.append((time.time(), [socket.inet_ntoa(response[end - 4:end]) for end in ends]))
            time.sleep(0.05)

    def first(self, addresses: list[str], since: float) -> float | None:
        """Returns the time of the first answer from `since` on that has exactly these addresses."""
        return next((at for at, found in self.answers if at >= since and found == addresses), None)
