"""Builds the benchmarks' Go programs, and starts floor.go."""

from contextlib import ExitStack, closing
from pathlib import Path

import rig


def build(stack: ExitStack, name: str) -> Path:
    program = rig.new_folder(stack) / name
    rig.run("go", "build", "-o", program, rig.ROOT / f"tests/bench/go/{name}.go")
    return program


def response_of(model: rig.Process, path: str) -> bytes:
    """Returns the response to a GET with its head."""
    with closing(model.connect()) as conn:
        conn.request("GET", path)
        response = conn.getresponse()
        head = "".join(f"{name}: {value}\r\n" for name, value in response.getheaders())
        return f"HTTP/1.1 200 OK\r\n{head}\r\n".encode() + response.read()


def start_floor(stack: ExitStack, model: rig.Process, path: str) -> rig.Process:
    """Starts a process that repeats the response of `model` for `path`."""
    process = rig.Process(stack, "floor")
    response = process.folder / "response"
    response.write_bytes(response_of(model, path))
    environment = {"GODEBUG": "asyncpreemptoff=1", "GOGC": "off"}
    process.start([build(stack, "floor"), str(process.port), response], env=environment)
    process.await_log("listening")
    return process
