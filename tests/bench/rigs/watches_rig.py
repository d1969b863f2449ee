"""Tens of thousands of blocking queries, each for its own variable, on a few yamux connections."""

import selectors
import socket
from collections import Counter
from contextlib import ExitStack

import rig
from yamux import ACK, DATA, HEADER, MULTIPLEX, PING, RPC, RST, SYN, decode, request

PATH = "many/%d"
# Both are below a server's limits: of streams, and of streams that it has not accepted yet.
STREAMS_A_CONNECTION, OPENED_AT_ONCE = 4000, 200
WAIT_NANOS = 600 * 10**9


class Watches:
    """The queries of one client of `entry`, until `stack` is closed. `errors` has those that ended without a change."""

    def __init__(self, stack: ExitStack, entry: rig.Holdfast, index: int) -> None:
        self.stack, self.entry, self.index = stack, entry, index
        self.selector = stack.enter_context(selectors.DefaultSelector())
        self.errors: Counter[str] = Counter()
        # The reply so far of each open query, by its connection and stream.
        self.replies: dict[tuple[socket.socket, int], bytes] = {}
        self.unaccepted = 0

    def open(self, count: int) -> None:
        for first in range(0, count, STREAMS_A_CONNECTION):
            conn = self.stack.enter_context(socket.create_connection(("127.0.0.1", self.entry.rpc_port), timeout=60))
            conn.sendall(MULTIPLEX)
            self.selector.register(conn, selectors.EVENT_READ, bytearray())
            end = min(count, first + STREAMS_A_CONNECTION)
            for begin in range(first, end, OPENED_AT_ONCE):
                conn.sendall(b"".join(self.query(conn, nth) for nth in range(begin, min(end, begin + OPENED_AT_ONCE))))
                rig.until("the streams are accepted", lambda: self.read() or not self.unaccepted, pause=0)

    def query(self, conn: socket.socket, nth: int) -> bytes:
        arguments = {"Path": PATH % nth, "MinQueryIndex": self.index, "MaxQueryTime": WAIT_NANOS}
        body, stream = RPC + request("Variables.Read", arguments), 2 * nth + 1
        self.replies[conn, stream] = b""
        self.unaccepted += 1
        return HEADER.pack(0, DATA, SYN, stream, len(body)) + body

    def read(self) -> None:
        """Handles what arrives within 50 ms. It must be called every few seconds, to answer pings."""
        for key, _ in self.selector.select(0.05):
            conn, data = key.fileobj, key.data
            if not (received := conn.recv(1 << 20)):
                raise rig.Failed(f"{self.entry.name} closed a connection")
            data += received
            while len(data) >= HEADER.size:
                _, kind, flags, stream, length = HEADER.unpack_from(data)
                end = HEADER.size + (length if kind == DATA else 0)
                if len(data) < end:
                    break
                if kind == PING:
                    conn.sendall(HEADER.pack(0, PING, ACK, 0, length))
                elif flags & RST:
                    raise rig.Failed(f"{self.entry.name} reset a stream")
                elif flags & ACK:
                    self.unaccepted -= 1
                if kind == DATA and (conn, stream) in self.replies:
                    self.on_data((conn, stream), bytes(data[HEADER.size : end]))
                del data[:end]

    def on_data(self, query: tuple[socket.socket, int], data: bytes) -> None:
        self.replies[query] += data
        if result := decode(self.replies[query]):
            del self.replies[query]
            error, reply = result
            if error or reply["Index"] <= self.index:
                self.errors[error or "a watch ended without its change"] += 1

    def take_errors(self) -> Counter[str]:
        errors, self.errors = self.errors, Counter()
        return errors
