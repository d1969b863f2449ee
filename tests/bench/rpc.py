"""An RPC client for the benchmarks, and a fleet of simulated nodes that uses it."""

import socket
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, BinaryIO

from rig import Process, Refused, in_parallel


def pack(value: object) -> bytes:
    """Encodes a value as msgpack."""
    match value:
        case None:
            return b"\xc0"
        case bool():
            return b"\xc3" if value else b"\xc2"
        case int():
            return b"\xd3" + struct.pack(">q", value)
        case str():
            text = value.encode()
            return (bytes([0xA0 + len(text)]) if len(text) < 32 else b"\xdb" + struct.pack(">I", len(text))) + text
        case bytes():
            return b"\xc6" + struct.pack(">I", len(value)) + value
        case list():
            return b"\xdd" + struct.pack(">I", len(value)) + b"".join(map(pack, value))
        case dict():
            return b"\xdf" + struct.pack(">I", len(value)) + b"".join(pack(key) + pack(value[key]) for key in value)
    raise TypeError(f"no msgpack for {value!r}")


# By first byte: the format of a number, or the kind of a value and the size of its length.
NUMBERS = dict(zip(range(0xCA, 0xD4), "fdBHIQbhiq", strict=True))
SIZED = {0xC4: ("str", 1), 0xC5: ("str", 2), 0xC6: ("str", 4), 0xD9: ("str", 1), 0xDA: ("str", 2), 0xDB: ("str", 4)}
SIZED |= {0xDC: ("list", 2), 0xDD: ("list", 4), 0xDE: ("map", 2), 0xDF: ("map", 4)}


def unpack(source: BinaryIO) -> Any:
    """Decodes the next value of msgpack without extension types."""
    head = source.read(1)
    if not head:
        raise ConnectionError("the server closed the connection")
    first = head[0]
    if first < 0x80 or first >= 0xE0:
        return struct.unpack("b", head)[0]
    if first in (0xC0, 0xC2, 0xC3):
        return None if first == 0xC0 else first == 0xC3
    if first in NUMBERS:
        return struct.unpack(f">{NUMBERS[first]}", source.read(struct.calcsize(f">{NUMBERS[first]}")))[0]
    if first < 0xC0:
        kind, length = ("str", first & 31) if first >= 0xA0 else ("list" if first >= 0x90 else "map", first & 15)
    else:
        kind, length = SIZED[first][0], int.from_bytes(source.read(SIZED[first][1]))
    if kind == "str":
        return source.read(length).decode(errors="replace")
    if kind == "list":
        return [unpack(source) for _ in range(length)]
    return {unpack(source): unpack(source) for _ in range(length)}


class Rpc:
    """An RPC connection without multiplexing."""

    def __init__(self, server: Process) -> None:
        self.socket = socket.create_connection(("127.0.0.1", server.rpc_port), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"\x01")
        self.replies = self.socket.makefile("rb")

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def call(self, method: str, arguments: dict[str, object]) -> Any:
        self.socket.sendall(pack({"ServiceMethod": method, "Seq": 1}) + pack({"Region": "global"} | arguments))
        head, reply = unpack(self.replies), unpack(self.replies)
        if head["Error"]:
            raise Refused(f"{method}: {head['Error']}")
        return reply


class Fleet:
    """Simulated nodes that publish `EACH` instances each. Every service has `EACH` instances, on different nodes."""

    EACH = 10
    PATH = "/v1/service/s%06d"
    # With these lines, a server keeps the nodes up for an hour without a heartbeat.
    CONFIG = '[heartbeat]\ngrace = "1h"\n'

    def __init__(self, server: Process, nodes: int, has_checks: bool = False) -> None:
        if nodes < self.EACH:
            sys.exit(f"a fleet has at least {self.EACH} nodes")
        self.server, self.nodes, self.services, self.has_checks = server, nodes, nodes, has_checks

    def credentials(self, node: int) -> dict[str, object]:
        return {"NodeID": f"{node:08x}-0000-4000-8000-000000000001", "AuthToken": self.secret(node)}

    def secret(self, node: int) -> str:
        return f"{node:08x}-0000-4000-8000-000000000002"

    def instances(self, node: int) -> Iterator[dict[str, object]]:
        """Yields the instances of a node. The first belongs to the service with the node's number."""
        address = f"127.{node >> 16}.{node >> 8 & 255}.{node & 255}"
        for nth in range(self.EACH):
            name = f"s{(node + nth) % self.services:06}"
            yield {"Namespace": "default", "Name": name, "Address": address, "Port": 8000 + nth, "Tags": ["bench"]}

    def checks(self, instance: dict[str, object]) -> bytes:
        """Returns the records of three passing checks, with the outputs that an agent gives them."""
        target = f"{instance['Address']}:{instance['Port']}"
        checks = [
            ("ready", "http", f"http://{target}/health", 'status 200\n{"status":"ok"}'),
            ("port", "tcp", target, "connected"),
            ("worker", "ttl", "30s", ""),
        ]
        # An array of the ID, name, number, kind, target, status and output.
        return b"".join(
            b"\x97" + pack("") + pack(name) + bytes([nth]) + pack(kind) + pack(target) + b"\0" + pack(output)
            for nth, (name, kind, target, output) in enumerate(checks, 1)
        )

    def register(self, rpc: Rpc, node: int) -> None:
        body = {"ID": self.credentials(node)["NodeID"], "SecretID": self.secret(node), "Name": f"bench-{node}"}
        body |= {"Datacenter": "dc1", "Status": "initializing", "Attributes": {"kernel.name": "linux"}}
        rpc.call("Node.Register", {"Node": body})
        self.heartbeat(rpc, node)

    def heartbeat(self, rpc: Rpc, node: int) -> None:
        rpc.call("Node.UpdateStatus", self.credentials(node) | {"Status": "ready"})

    def publish(self, rpc: Rpc, node: int, first_passes: bool = True) -> None:
        services = [each | {"Passing": first_passes or nth > 0} for nth, each in enumerate(self.instances(node))]
        arguments = self.credentials(node) | {"Services": services}
        if self.has_checks:
            arguments["HoldfastChecks"] = {"Instances": [self.checks(each) for each in services]}
        refused = rpc.call("Holdfast.ServicePublish", arguments)["Refused"]
        if refused:
            raise Refused(f"Holdfast.ServicePublish: {refused}")

    def upsert(self, rpc: Rpc, node: int) -> None:
        """Registers the instances with Nomad, which requires a job and an allocation but does not look for them."""
        owner = {"NodeID": self.credentials(node)["NodeID"], "Datacenter": "dc1", "JobID": "j", "AllocID": "a"}
        services = [
            each | owner | {"ServiceName": each["Name"], "ID": f"{owner['NodeID']}-{each['Name']}-{each['Port']}"}
            for each in self.instances(node)
        ]
        rpc.call("ServiceRegistration.Upsert", self.credentials(node) | {"Services": services})

    def on_each_node(self, *steps: Callable[[Rpc, int], None]) -> None:
        def work(numbers: range) -> None:
            with closing(Rpc(self.server)) as rpc:
                for node in numbers:
                    for step in steps:
                        step(rpc, node)

        in_parallel(self.nodes, work)
