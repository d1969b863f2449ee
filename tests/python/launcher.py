"""Starts, awaits and stops the servers of the Python tests and benchmarks."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

# The program under test.
HOLDFASTD = os.environ.get("HOLDFASTD", "holdfastd")


class Failed(SystemExit, AssertionError):
    """A command failed or a wait timed out. Unless it is caught, it ends the script with its message."""


def until(what: str, is_so: Callable[[], Any], seconds: float = 90, pause: float = 0.05) -> Any:
    """Waits until `is_so` returns something true, and returns that."""
    deadline = time.monotonic() + seconds
    while not (found := is_so()):
        if time.monotonic() > deadline:
            raise Failed(f"not within {seconds} s: {what}")
        time.sleep(pause)
    return found


def reserve_port(stack: ExitStack, first: int = 0) -> int:
    """Returns a port that stays reserved until `stack` is closed, also while its program restarts.

    It is the lowest free one from `first` upwards, or else the kernel's choice. A socket that is bound but does not
    listen keeps Linux from handing out the port. A program that sets SO_REUSEADDR can still listen on it.
    """
    holder = stack.enter_context(socket.socket())
    for port in range(first, 65536) if first else [0]:
        with suppress(OSError):
            holder.bind(("127.0.0.1", port))
            # Set only after `bind`, which would otherwise accept a port that is already reserved.
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            return holder.getsockname()[1]
    raise Failed(f"no free port from {first} upwards")


class Program:
    """A program whose output is appended to the file `log`. Leaving its context kills it."""

    def __init__(self, name: str, log: Path) -> None:
        self.name, self.log = name, log
        log.touch()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if hasattr(self, "child"):
            self.stop(signal.SIGKILL)

    def start(self, command: Sequence[str | Path], group: bool = False, **options: Any) -> None:
        """Starts the program, or starts it again after its end. With `group`, signals also reach its children."""
        self.is_group = group
        with self.log.open("a") as log:
            self.child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=group, **options
            )

    def send_signal(self, number: int) -> None:
        if not self.is_group:
            self.child.send_signal(number)
        elif self.child.poll() is None:
            os.killpg(self.child.pid, number)

    def stop(self, number: int = signal.SIGKILL, seconds: float = 600) -> None:
        child = self.child
        self.send_signal(number)
        until(f"{self.name} exits", lambda: child.poll() is not None, seconds, 0.005)

    def await_log(self, pattern: str, seconds: float = 90) -> re.Match[str]:
        """Waits for a line of the log, precisely enough to time a start."""

        def find() -> re.Match[str] | None:
            if self.child.poll() is not None:
                raise Failed(f"{self.name} did not start:\n{self.log.read_text()}")
            return re.search(pattern, self.log.read_text(), re.MULTILINE)

        return until(f"{self.name} logs {pattern}", find, seconds, 0.005)


class Daemon(Program):
    """A holdfastd with a temporary folder, which is removed when it is stopped."""

    def __init__(self, name: str = "holdfastd") -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="holdfast-test-"))
        super().__init__(name, self.folder / "log")

    def serve(self, config: str, *options: str | Path, rpc: str = "127.0.0.1:0", http: str = "127.0.0.1:0") -> None:
        """Starts it with this configuration, and waits for its addresses."""
        file = self.folder / "holdfastd.toml"
        file.write_text(config)
        self.start([HOLDFASTD, *options, "-c", file, "--rpc", rpc, "--http", http])
        self.rpc, self.http = self.await_log(r"listening: rpc=(\S+) http=(\S+)").groups()

    def stop(self, number: int = signal.SIGTERM, seconds: float = 600) -> None:
        super().stop(number, seconds)
        shutil.rmtree(self.folder, ignore_errors=True)
