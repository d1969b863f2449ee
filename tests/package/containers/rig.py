"""Counted steps, waits, podman and HTTP, for the tests of the image."""

import http.client
import json
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

IMAGE = "localhost/holdfast"
SUBNET = "10.89.7"
# The bridge's address, at which containers reach this process.
GATEWAY = f"{SUBNET}.1"
BACKEND_PORT = 8080

counts: Counter[str] = Counter()


class Failure(Exception):
    """A check has failed."""


def expect(is_right: object, otherwise: object) -> None:
    if not is_right:
        raise Failure(str(otherwise))


def same(wanted: object, got: object) -> None:
    expect(wanted == got, f"wanted {wanted!r}, got {got!r}")


def skip(why: str) -> None:
    counts["skipped"] += 1
    print(f"SKIP {why}")


def step(name: str, check: Callable[[], object]) -> bool:
    """Runs and counts a check, which fails by an exception."""
    began = time.monotonic()
    try:
        check()
    except Exception as error:
        counts["failed"] += 1
        print(f"FAIL {name}\n     " + f"{type(error).__name__}: {error}".replace("\n", "\n     "))
        return False
    counts["passed"] += 1
    print(f"ok   {name} ({time.monotonic() - began:.1f} s)")
    return True


def eventually[T](check: Callable[[], T], seconds: float = 40) -> T:
    """Repeats a check until it raises nothing."""
    end = time.monotonic() + seconds
    while True:
        try:
            return check()
        except (Failure, OSError, http.client.HTTPException):
            if time.monotonic() > end:
                raise
        time.sleep(0.2)


def attempt(*command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command, input=stdin, capture_output=True, timeout=180, check=False)


def run(*command: str, stdin: bytes = b"") -> str:
    """Returns the output of a command that must succeed."""
    done = attempt(*command, stdin=stdin)
    said = (done.stdout + done.stderr).decode(errors="replace")
    expect(done.returncode == 0, f"{' '.join(command)} ended with {done.returncode}: {said}")
    return done.stdout.decode().strip()


def podman(*arguments: str) -> str:
    return run("podman", *arguments)


def logs(container: str) -> str:
    done = attempt("podman", "logs", container)
    return (done.stdout + done.stderr).decode(errors="replace")


def stop(*containers: str) -> None:
    """Stops containers at once. Each must end by itself, within the 8 seconds that the agent promises."""
    podman("stop", "--time", "8", *containers)
    same(["0"] * len(containers), podman("inspect", "--format", "{{.State.ExitCode}}", *containers).split())


@contextmanager
def cleaned_up() -> Iterator[None]:
    """Removes all containers and volumes afterwards, and first shows their logs if a step has failed."""
    failed = counts["failed"]
    try:
        yield
    finally:
        if counts["failed"] > failed:
            for name in podman("ps", "--all", "--format", "{{.Names}}").split():
                print(f"     -- {name}", *logs(name).splitlines()[-25:], sep="\n     ")
        podman("rm", "--all", "--force", "--time", "0")
        podman("volume", "prune", "--force")


def request(
    address: str, path: str, method: str = "GET", body: bytes | None = None, headers: dict[str, str] | None = None
) -> tuple[int, bytes]:
    connection = http.client.HTTPConnection(address, timeout=15)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def api(host: str, path: str, method: str = "GET", body: bytes | None = None, token: str | None = None) -> Any:
    """Calls Consul's API, which must answer with 200."""
    status, answer = request(f"{host}:8500", f"/v1/{path}", method, body, {"X-Consul-Token": token} if token else {})
    expect(status == 200, f"{method} {host} /v1/{path}: {status} {answer!r}")
    return json.loads(answer) if answer else None


def has_leader(host: str) -> None:
    expect(api(host, "status/leader"), f"{host} knows no leader")
