"""Three servers and an agent, of holdfast or of Consul, with the data and the churn of the benchmark enrolled."""

import http.client
import itertools
import json
import os
import re
import time
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import rig

TOKENS, KEYS, SERVICES, INSTANCES, CHANGES_A_SECOND = 64, 5000, 200, 10, 10
# The instances of the service "large". Its health exceeds the 16 KiB from which equal queries share a reply.
LARGE_INSTANCES = 100
POLICY = """namespace "default" {
  capabilities = ["read-job"]
  variables {
    path "bench/*" { capabilities = ["read", "write"] }
  }
  keys {
    path "bench/*" { capabilities = ["read", "write"] }
  }
}
node { policy = "read" }
"""
CONSUL_POLICY = """key_prefix "bench/" { policy = "write" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
session_prefix "" { policy = "write" }
"""

# The body of a request to catalog/register.
Registration = dict[str, Any]


def registration(name: str, subnet: int, instance: int, is_passing: bool = True) -> Registration:
    """Describes an instance with one check. There are as many nodes as services, and instances spread evenly."""
    node = (subnet + instance * 21) % SERVICES
    service = {"ID": name, "Service": name, "Address": f"127.1.{subnet}.{instance + 1}", "Port": 8000, "Tags": ["v1"]}
    check = {"CheckID": name, "Name": name, "ServiceID": name, "Status": "passing" if is_passing else "critical"}
    return {"Node": f"n{node}", "Address": f"127.2.0.{node + 1}", "Service": service, "Check": check}


def changes_of_services() -> Iterator[Registration]:
    """Fails one instance of each service in turn, then lets each recover, and so on."""
    for is_passing in itertools.cycle((False, True)):
        yield from (registration(f"s{nth}", nth, 0, is_passing) for nth in range(SERVICES))


def changes_of_large_service() -> Iterator[Registration]:
    for is_passing in itertools.cycle((False, True)):
        yield from (registration("large", SERVICES, nth, is_passing) for nth in range(LARGE_INSTANCES))


@dataclass
class System:
    """A cluster, whose last process is the agent."""

    name: str
    processes: list[rig.Process]
    dns_port: int
    admin_token: str
    tokens: list[str] = field(default_factory=list)
    changes: Iterator[Registration] = field(default_factory=changes_of_services)
    large_changes: Iterator[Registration] = field(default_factory=changes_of_large_service)

    def __post_init__(self) -> None:
        self.agent = self.processes[-1]
        self.register_path = f"/v1/catalog/register?token={self.admin_token}"

    def fill(self) -> System:
        self.agent.await_answer("PUT", f"/v1/kv/bench/0?token={self.tokens[-1]}", "")
        self.agent.put_all(KEYS, f"/v1/kv/bench/%d?token={self.tokens[0]}", "x" * 98)
        # The first instance of each service creates a node.
        for instance in range(INSTANCES):
            self.register_all([registration(f"s{nth}", nth, instance) for nth in range(SERVICES)])
        return self

    def add_large_service(self) -> None:
        self.register_all([registration("large", SERVICES, nth) for nth in range(LARGE_INSTANCES)])

    def register_all(self, bodies: Sequence[Registration]) -> None:
        def register(numbers: range) -> None:
            with closing(self.agent.connect()) as conn:
                for nth in numbers:
                    self.agent.send(conn, "PUT", self.register_path, bodies[nth])

        rig.in_parallel(len(bodies), register)

    def churn(self, changes: Iterator[Registration], seconds: float) -> None:
        """Sends changes on a fixed schedule, so that a program gets no fewer by answering late."""
        conns: list[http.client.HTTPConnection] = []

        def send(body: Registration) -> None:
            try:
                conn = conns.pop()
            except IndexError:
                conn = self.agent.connect()
            self.agent.send(conn, "PUT", self.register_path, body)
            conns.append(conn)

        began, sent = time.monotonic(), []
        with ThreadPoolExecutor(rig.FILLERS) as pool:
            for nth in range(round(seconds * CHANGES_A_SECOND)):
                time.sleep(max(0, began + (nth + 0.5) / CHANGES_A_SECOND - time.monotonic()))
                sent.append(pool.submit(send, next(changes)))
        for conn in conns:
            conn.close()
        for change in sent:
            change.result()

    def cpu_seconds(self) -> float:
        """Reads the processes' CPU clocks, because the ticks in /proc are too coarse for a turn without callers."""
        # The ID that clock_getcpuclockid(3) returns on Linux.
        return sum(time.clock_gettime(~process.child.pid << 3 | 2) for process in self.processes)

    def traffic_bytes(self) -> dict[tuple[str, str], int]:
        """Returns the payload that each end of a TCP connection between two of the processes has received."""
        listing = rig.run("ss", "--tcp", "--info", "--numeric", "--processes", "--no-header", "--oneline")
        pids, received = rig.pids(self.processes).split(","), {}
        for line in listing.splitlines():
            if (owner := re.search(r"pid=(\d+)", line)) and owner[1] in pids:
                local, peer = line.split()[3:5]
                received[local, peer] = int(found[1]) if (found := re.search(r"bytes_received:(\d+)", line)) else 0
        return {ends: count for ends, count in received.items() if ends[::-1] in received}

    def reset_peak(self) -> None:
        for process in self.processes:
            Path(f"/proc/{process.child.pid}/clear_refs").write_text("5")

    def peak_bytes(self) -> int:
        """Returns the sum of the processes' peaks of resident memory since `reset_peak`, less their mapped files."""
        return sum(process.status_bytes("VmHWM") - process.status_bytes("RssFile") for process in self.processes)


def holdfast(stack: ExitStack, label: str, programs: Path, first_port: int) -> System:
    home = rig.new_folder(stack)
    processes: list[rig.Process] = []

    def run(*words: object) -> str:
        return rig.run(programs / "holdfast", *words, env={"HOME": str(home), "PATH": os.environ["PATH"]})

    def cli(*words: object) -> Any:
        return json.loads(run("--json", *words))

    def set_up(name: str, *words: str) -> Any:
        process, address = rig.Process(stack, name), f"127.0.0.1:{first_port + 10 * len(processes)}"
        made = cli(*words, "--dir", process.folder / "machine", "--name", name, "--advertise", address)
        process.start([programs / "holdfastd", "-c", next(process.folder.glob("machine/*.toml"))])
        processes.append(process)
        return made

    made = set_up("hf1", "init")
    for nth, token in enumerate(made["server_tokens"], 2):
        set_up(f"hf{nth}", "join", token)
    rig.until("three voters", lambda: sum(peer["voter"] for peer in cli("operator", "raft", "list-peers")) == 3)
    agent = set_up("agent", "join", made["agent_token"])
    processes[-1].port, dns_port = (int(agent[name].rpartition(":")[2]) for name in ("consul", "dns"))
    (home / "policy").write_text(POLICY)
    cli("acl", "policy", "apply", "bench", home / "policy")
    tokens = [cli("acl", "token", "create", "--policy", "bench")["secret"] for _ in range(TOKENS)]
    return System(label, processes, dns_port, run("profile", "show", "--token").strip(), tokens).fill()


def consul(stack: ExitStack) -> System:
    processes, admin = [rig.Process(stack, f"consul{nth}") for nth in range(4)], str(uuid.uuid4())
    for nth, process in enumerate(processes):
        ports = {"http": process.port, "server": 6000 + nth, "serf_lan": 6010 + nth, "dns": 6020 + nth, "serf_wan": -1}
        config = {
            "node_name": process.name,
            "data_dir": f"{process.folder}/data",
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "disable_update_check": True,
            "ports": ports,
            "retry_join": ["127.0.0.1:6010"],
            "retry_interval": "1s",
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": admin, "agent": admin}},
            # As many as holdfast's Consul port allows by default.
            "limits": {"http_max_conns_per_client": 1000},
        } | ({"server": True, "bootstrap_expect": 3} if nth < 3 else {})
        (process.folder / "consul.json").write_text(json.dumps(config))
        process.start([os.environ["CONSUL"], "agent", "-config-file", process.folder / "consul.json"])
    agent = processes[-1]

    def put(path: str, body: object) -> Any:
        return agent.await_answer("PUT", f"/v1/{path}?token={admin}", body, 120)

    def voters() -> int:
        members = agent.await_answer("GET", f"/v1/operator/raft/configuration?token={admin}")["Servers"]
        return sum(member["Voter"] for member in members)

    put("acl/policy", {"Name": "bench", "Rules": CONSUL_POLICY})
    dns_token, *tokens = (put("acl/token", {"Policies": [{"Name": "bench"}]})["SecretID"] for _ in range(TOKENS + 1))
    put("agent/token/default", {"Token": dns_token})
    rig.until("three voters", lambda: voters() == 3)
    return System("Consul", processes, 6023, admin, tokens).fill()
