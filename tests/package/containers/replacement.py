"""Replaces and scales servers under load. A new one has a new name, a recycled address and an empty volume."""

import threading
import time

from rig import IMAGE, SUBNET, Failure, api, cleaned_up, eventually, expect, podman, same, step, stop

CLIENT = f"{SUBNET}.30"
AGENT = ["agent", "-client=0.0.0.0", "-retry-join=servers", "-encrypt=YSBnb3NzaXAga2V5IGZvciB0aGVzZSB0ZXN0cyAzMmI="]
PAUSE_MAX = 5


class Writer(threading.Thread):
    """Counts up in a key through the client, and keeps the failures and the longest pause."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.done = threading.Event()
        self.failures: list[str] = []
        self.count = 0
        self.pause = 0.0

    def run(self) -> None:
        while not self.done.wait(0.01):
            began = time.monotonic()
            try:
                api(CLIENT, "kv/count", "PUT", str(self.count + 1).encode())
                self.count += 1
            except (Failure, OSError) as error:
                self.failures.append(str(error))
            self.pause = max(self.pause, time.monotonic() - began)


def host(number: int) -> str:
    """Four addresses take turns, so that a new server gets the address of an earlier one."""
    return f"{SUBNET}.{20 + number % 4}"


def start_server(number: int) -> None:
    options = [f"--name=s{number}", "--network=test", f"--ip={host(number)}", "--network-alias=servers"]
    podman("run", "--detach", *options, IMAGE, *AGENT, "-server", "-bootstrap-expect=3")


def await_voters(first: int) -> None:
    wanted = sorted(f"{host(number)}:8300" for number in range(first, first + 3))
    eventually(lambda: same(wanted, sorted(api(CLIENT, "status/peers"))), 60)


def replace_all() -> None:
    for number in range(3):
        start_server(number)
    podman("run", "--detach", "--name=client", "--network=test", f"--ip={CLIENT}", IMAGE, *AGENT)
    await_voters(0)
    eventually(lambda: api(CLIENT, "kv/kept", "PUT", b"42"))
    writer = Writer()
    writer.start()
    try:
        # The second server is killed, and the others stop gracefully.
        for number, grace in enumerate(["8", "0", "8"]):
            podman("rm", "--force", "--volumes", f"--time={grace}", f"s{number}")
            start_server(number + 3)
            await_voters(number + 1)
    finally:
        writer.done.set()
        writer.join()
    same([], writer.failures)
    expect(writer.pause < PAUSE_MAX, f"a write took {writer.pause:.1f} s")
    same((42, writer.count), (api(host(5), "kv/kept?raw"), api(host(5), "kv/count?raw")))


def scale() -> None:
    hosts = [f"{SUBNET}.{20 + number}" for number in range(5)]
    names = [f"s{number}" for number in range(5)]
    server = [*AGENT, "-server", "-bootstrap-expect=5", "-hcl=leave_on_terminate=true"]
    for name, address in zip(names, hosts, strict=True):
        options = [f"--name={name}", "--network=test", f"--ip={address}", "--network-alias=servers"]
        podman("run", "--detach", *options, IMAGE, *server)
    podman("run", "--detach", "--name=client", "--network=test", f"--ip={CLIENT}", IMAGE, "agent", "-client=0.0.0.0")
    joined = eventually(lambda: podman("exec", "client", "consul", "join", "servers"))
    same("Successfully joined cluster by contacting 1 nodes.", joined)

    def has_peers(count: int) -> None:
        same([f"{address}:8300" for address in hosts[:count]], sorted(api(CLIENT, "status/peers")))

    eventually(lambda: has_peers(5), 60)
    eventually(lambda: api(CLIENT, "kv/kept", "PUT", b"42"))
    writer = Writer()
    writer.start()
    try:
        stop("s3", "s4")
        has_peers(3)
        podman("start", "s3", "s4")
        eventually(lambda: has_peers(5), 60)
    finally:
        writer.done.set()
        writer.join()
    same([], writer.failures)
    stop(*names)
    podman("start", *names)
    eventually(lambda: has_peers(5), 60)
    same((42, writer.count), eventually(lambda: (api(CLIENT, "kv/kept?raw"), api(CLIENT, "kv/count?raw"))))
    same("Graceful leave complete", podman("exec", "client", "consul", "leave"))
    same("0", podman("wait", "client"))
    same(5, len(api(hosts[0], "agent/members")))


def check_replacement() -> None:
    with cleaned_up():
        step("three servers are replaced in turn, and no write fails", replace_all)
    with cleaned_up():
        step("five servers are scaled to three and back, and all leave and return", scale)
