"""Replaces three servers in turn under load, each by one with a new name, a recycled address and an empty volume."""

import threading
import time

from rig import IMAGE, SUBNET, Failure, api, cleaned_up, eventually, expect, podman, same, step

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


def check_replacement() -> None:
    with cleaned_up():
        step("three servers are replaced in turn, and no write fails", replace_all)
