"""A non-blocking RPC client over TLS and yamux, cheap enough for thousands of connections in one process."""

import functools
import heapq
import io
import itertools
import select
import socket
import ssl
import struct
import time
from collections.abc import Callable
from typing import Any

from rpc import pack, unpack

HEADER = struct.Struct(">BBHII")
DATA, WINDOW_UPDATE, PING, GO_AWAY = range(4)
SYN, ACK, FIN, RST = 1, 2, 4, 8
# The first bytes that select a protocol.
RPC, TLS, MULTIPLEX = b"\x01", b"\x04", b"\x06"
GRANT_BYTES, RECORD_BYTES = 128 * 1024, 16 * 1024
DIAL_SECONDS, KEEPALIVE_SECONDS = 10, 30
# Number of timers that run before the sockets are read again.
TIMERS_AT_ONCE = 64

# Takes the error of a call, which is empty after a success, and its reply.
Answer = Callable[[str, Any], None]


def request(method: str, arguments: dict[str, object]) -> bytes:
    return pack({"ServiceMethod": method, "Seq": 1}) + pack({"Region": "global"} | arguments)


@functools.lru_cache(maxsize=256)
def decode(data: bytes) -> tuple[str, Any] | None:
    """Returns the error and the reply of a call, or `None` if they are incomplete. Most replies are alike."""
    # Only an incomplete reply consumes the added byte.
    source = io.BytesIO(data + b"\0")
    try:
        head, reply = unpack(source), unpack(source)
    except (ConnectionError, struct.error):
        return None
    return (head["Error"], reply) if source.tell() <= len(data) else None


class Loop:
    """An event loop. `lag` is the longest delay of a timer, in seconds."""

    def __init__(self) -> None:
        self.epoll, self.now, self.lag, self.order = select.epoll(), time.monotonic(), 0.0, itertools.count()
        self.links: dict[int, Link] = {}
        self.timers: list[tuple[float, int, Callable[[], None]]] = []

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        heapq.heappush(self.timers, (self.now + seconds, next(self.order), action))

    def run(self) -> None:
        while True:
            events = self.epoll.poll(max(0, self.timers[0][0] - time.monotonic()))
            self.now = time.monotonic()
            for descriptor, _ in events:
                if link := self.links.get(descriptor):
                    link.on_event()
            self.now = time.monotonic()
            self.lag = max(self.lag, self.now - self.timers[0][0])
            for _ in range(TIMERS_AT_ONCE):
                if self.timers[0][0] > self.now:
                    break
                heapq.heappop(self.timers)[2]()


class Stream:
    """A yamux stream, which carries one call at a time."""

    def __init__(self, number: int) -> None:
        self.number, self.reply, self.ungranted_bytes, self.deadline = number, b"", 0, 0.0


class Link:
    """A connection to a server. `on_change` is called when it has opened, and when it has failed or ended.

    It ignores the send window, which one small request at a time cannot exhaust.
    """

    def __init__(self, loop: Loop, tls: ssl.SSLContext, server: str, on_change: Callable[[Link], None]) -> None:
        self.loop, self.tls, self.server, self.on_change = loop, tls, server, on_change
        self.is_open, self.has_opened, self.input, self.numbers = False, False, b"", itertools.count(1, 2)
        self.idle: list[Stream] = []
        self.calls: dict[int, tuple[Stream, Answer]] = {}
        self.socket: Any = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        host, port = server.split(":")
        self.socket.connect_ex((host, int(port)))
        self.descriptor, self.step = self.socket.fileno(), self.start_tls
        loop.links[self.descriptor] = self
        loop.epoll.register(self.descriptor, select.EPOLLOUT)
        loop.after(DIAL_SECONDS, self.keep_alive)

    def on_event(self) -> None:
        try:
            self.step()
        except ssl.SSLWantReadError:
            pass
        except OSError:
            self.close()

    def start_tls(self) -> None:
        self.socket.send(TLS)
        self.socket, self.step = self.tls.wrap_socket(self.socket, do_handshake_on_connect=False), self.shake_hands
        self.loop.epoll.modify(self.descriptor, select.EPOLLIN)
        self.shake_hands()

    def shake_hands(self) -> None:
        self.socket.do_handshake()
        self.socket.write(MULTIPLEX)
        self.is_open, self.has_opened, self.step = True, True, self.read
        self.on_change(self)

    def keep_alive(self) -> None:
        if self.is_open:
            self.send(HEADER.pack(0, PING, SYN, 0, 0))
            self.loop.after(KEEPALIVE_SECONDS, self.keep_alive)
        else:
            self.close()

    def close(self) -> None:
        if self.loop.links.get(self.descriptor) is self:
            del self.loop.links[self.descriptor]
            self.socket.close()
            self.is_open = False
            self.on_change(self)

    def send(self, frames: bytes) -> None:
        try:
            if self.is_open:
                self.socket.write(frames)
        except OSError:
            self.close()

    def call(self, body: bytes, answer: Answer, seconds: float) -> None:
        """Sends a request. A call that is lost gets no answer; after `seconds`, a later call may reset its stream."""
        if self.idle:
            stream, flags = self.idle.pop(), 0
        else:
            for number in [number for number, (each, _) in self.calls.items() if each.deadline < self.loop.now]:
                del self.calls[number]
                self.send(HEADER.pack(0, WINDOW_UPDATE, RST, number, 0))
            stream, flags, body = Stream(next(self.numbers)), SYN, RPC + body
        stream.deadline, self.calls[stream.number] = self.loop.now + seconds, (stream, answer)
        self.send(HEADER.pack(0, DATA, flags, stream.number, len(body)) + body)

    def read(self) -> None:
        record = self.socket.read(RECORD_BYTES)
        if not record:
            raise ConnectionError
        data = self.input + record
        while len(data) >= HEADER.size:
            _, kind, flags, number, length = HEADER.unpack_from(data)
            end = HEADER.size + (length if kind == DATA else 0)
            if len(data) < end:
                break
            if kind == DATA and number in self.calls:
                self.on_data(number, data[HEADER.size : end])
            elif kind == PING and flags & SYN:
                self.send(HEADER.pack(0, PING, ACK, 0, length))
            elif kind == GO_AWAY:
                raise ConnectionError
            if flags & (FIN | RST):
                self.calls.pop(number, None)
                self.idle = [stream for stream in self.idle if stream.number != number]
                if flags & FIN:
                    self.send(HEADER.pack(0, WINDOW_UPDATE, FIN, number, 0))
            data = data[end:]
        self.input = data

    def on_data(self, number: int, data: bytes) -> None:
        stream, answer = self.calls[number]
        stream.reply += data
        stream.ungranted_bytes += len(data)
        if stream.ungranted_bytes >= GRANT_BYTES:
            self.send(HEADER.pack(0, WINDOW_UPDATE, 0, number, stream.ungranted_bytes))
            stream.ungranted_bytes = 0
        if result := decode(stream.reply):
            del self.calls[number]
            stream.reply = b""
            self.idle.append(stream)
            answer(*result)
