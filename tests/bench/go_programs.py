"""Builds the benchmarks' Go programs, and starts the processes of floor.go."""

from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import rig


def build(stack: ExitStack, name: str) -> Path:
    program = rig.new_folder(stack) / name
    rig.run("go", "build", "-o", program, Path(__file__).with_name(f"{name}.go"))
    return program


def response_of(model: rig.Process, method: str, path: str, headers: dict[str, str]) -> bytes:
    """Returns a response with its head, for the floor to repeat."""
    with closing(model.connect()) as conn:
        conn.request(method, path, None, headers)
        response = conn.getresponse()
        head = "".join(f"{name}: {value}\r\n" for name, value in response.getheaders())
        return f"HTTP/1.1 200 OK\r\n{head}\r\n".encode() + response.read()


def start_floor(stack: ExitStack, program: Path, role: str, peers: Sequence[rig.Process] = ()) -> rig.Process:
    process = rig.Process(stack, role)
    ports = [str(peer.port) for peer in peers]
    environment = {"GODEBUG": "asyncpreemptoff=1", "GOGC": "off"}
    process.start([program, role, str(process.port), program.parent, *ports], env=environment)
    process.await_log("listening")
    return process
