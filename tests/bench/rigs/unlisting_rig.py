"""Three servers and their agents on a LAN, of holdfast or of Consul, for the benchmark unlisting."""

import json
import math
import os
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import rig
from network import HUB, Lan
from rigs import postgres_rig

# Each simulated agent has four connections, and a process may be limited to 20,000 files.
AGENTS_PER_PROCESS = 4000
SILENCES = "agent_silences_total"


class Agent(rig.Process):
    """A program on a machine of its own."""

    def __init__(self, lan: Lan, name: str) -> None:
        super().__init__(lan.stack, name)
        self.machine = lan.new_machine()
        self.command: list[str | Path] = []

    def launch(self) -> None:
        self.start([*self.machine.enter, *self.command])

    def install(self, programs: Path) -> None:
        """Selects the holdfastd of the next start or upgrade."""
        (self.folder / "holdfastd").unlink(missing_ok=True)
        (self.folder / "holdfastd").symlink_to(programs / "holdfastd")


class Site(ABC):
    """Servers with default timing, and real agents that each publish an instance of the service "web"."""

    def __init__(self, stack: ExitStack, agents: int) -> None:
        self.stack, self.lan = stack, Lan(stack)
        self.servers: list[Any] = []
        self.agents = [Agent(self.lan, f"agent{nth}") for nth in range(agents)]

    @abstractmethod
    def listed(self, server: rig.Process) -> set[str]:
        """Returns the addresses that a server lists for "web"."""

    def leader_first(self) -> list[Any]:
        """Waits until the running servers name one of them as the leader, and returns them."""
        running = [server for server in self.servers if server.child.poll() is None]

        def find() -> list[Any]:
            named = {server.await_answer("GET", "/v1/status/leader") for server in running}
            return [server for server in running if named == {f"{HUB}:{server.rpc_port}"}]

        leader = rig.until("a leader", find, 120)[0]
        return sorted(running, key=lambda server: server is not leader)

    def await_ready(self) -> None:
        self.leader_first()
        count = len(self.agents)
        rig.until("all agents are listed", lambda: all(len(self.listed(each)) == count for each in self.servers), 180)

    def retire(self, server: rig.Process) -> None:  # noqa: B027
        """Notes that a server's process is about to end."""


class ConsulServer(rig.Process):
    def __init__(self, stack: ExitStack, name: str) -> None:
        super().__init__(stack, name)
        self.rpc_port, self.serf_port = rig.reserve_port(stack), rig.reserve_port(stack)
        self.command: list[str | Path] = []

    def launch(self) -> None:
        self.start(self.command)


class ConsulSite(Site):
    """A site of the program in CONSUL."""

    def start(self) -> None:
        self.servers = [ConsulServer(self.stack, f"consul{nth}") for nth in range(3)]
        for server in self.servers:
            ports = {"http": server.port, "server": server.rpc_port, "serf_lan": server.serf_port}
            self.launch(server, {"server": True, "bootstrap_expect": 3, "bind_addr": HUB}, ports)
        self.leader_first()
        for agent in self.agents:
            self.launch(agent, {"bind_addr": agent.machine.address, "service": {"name": "web", "port": 8080}}, {})

    def launch(self, process: Agent | ConsulServer, config: dict[str, object], ports: dict[str, int]) -> None:
        common = {
            "node_name": process.name,
            "data_dir": f"{process.folder}/data",
            "disable_update_check": True,
            "retry_join": [f"{HUB}:{server.serf_port}" for server in self.servers if server is not process],
            "retry_interval": "1s",
            "ports": ports | {"serf_wan": -1, "dns": -1},
        }
        (process.folder / "consul.json").write_text(json.dumps(config | common))
        process.command = [os.environ["CONSUL"], "agent", "-config-file", process.folder / "consul.json"]
        process.launch()

    def listed(self, server: rig.Process) -> set[str]:
        return {row["Node"]["Address"] for row in server.await_answer("GET", "/v1/health/service/web?passing&stale")}

    def await_ready(self) -> None:
        def voters() -> int:
            members = self.servers[0].await_answer("GET", "/v1/operator/raft/configuration")["Servers"]
            return sum(member["Voter"] for member in members)

        super().await_ready()
        rig.until("three voters", lambda: voters() == 3, 120)


class HoldfastSite(Site):
    """A site of holdfast with mutual TLS on the RPC port, and perhaps with simulated agents too."""

    def __init__(self, stack: ExitStack, agents: int) -> None:
        super().__init__(stack, agents)
        self.simulators: list[Agent] = []
        self.simulated, self.past_silences, self.certificates = 0, 0.0, rig.new_folder(stack)
        for words in ("ca", "cert --server", "cert --client"):
            rig.run(rig.BIN / "holdfast", "tls", *words.split(), "--dir", self.certificates)
        self.tls = f'[tls]\nca_file = "{self.certificates}/ca.pem"\n'
        self.servers = [postgres_rig.Server(stack, nth) for nth in range(3)]
        for server in self.servers:
            server.rpc_address = f"{HUB}:{server.rpc_port}"
            server.listen = f'[listen]\nrpc = "{server.rpc_address}"\nhttp = "127.0.0.1:{server.port}"\n'
            server.listen += f"{self.tls}rpc = true\n{self.identity('server')}"
        self.addresses = [server.rpc_address for server in self.servers]

    def identity(self, stem: str) -> str:
        return f'cert_file = "{self.certificates}/{stem}.pem"\nkey_file = "{self.certificates}/{stem}-key.pem"\n'

    def start_raft(self) -> None:
        for server in self.servers:
            server.serve(rig.cluster_table(self.addresses))

    def start_postgres(self) -> None:
        database = postgres_rig.Database(self.stack, superuser="holdfast")
        database.create("--auth=trust")
        database.control("start")
        database.sql("CREATE DATABASE hf", "postgres")
        for server in self.servers:
            if server is not self.servers[0]:
                server.copy_secret(self.servers[0])
            server.use_database(f"postgres://holdfast@127.0.0.1:{database.port}/hf", "")
            server.launch()
            server.await_answer("PUT", "/v1/var/bench/first", {"Items": {"a": "b"}})

    def start_agents(self, programs: Path) -> None:
        self.leader_first()
        for agent in self.agents:
            (agent.folder / "relay.toml").write_text(
                f'role = "relay"\nname = "{agent.name}"\n{self.tls}'
                f"[relay]\nservers = {json.dumps(self.addresses)}\n{self.identity('client')}"
                f'[node]\nenabled = true\nstate_dir = "{agent.folder}/state"\n'
                '[[node.service]]\nname = "web"\nport = 8080\n'
                # The agent's own HTTP port stands in for the service.
                'check = { tcp = "127.0.0.1:4646" }\n'
            )
            agent.install(programs)
            agent.command = [agent.folder / "holdfastd", "-c", agent.folder / "relay.toml"]
            agent.launch()

    def simulate(self, count: int, dials_per_second: float) -> None:
        self.simulated, processes = count, math.ceil(count / AGENTS_PER_PROCESS)
        for nth in range(processes):
            first, end = count * nth // processes, count * (nth + 1) // processes
            settings = {"servers": self.addresses, "certificates": str(self.certificates), "first": first}
            settings |= {"count": end - first, "dials_per_second": dials_per_second / processes}
            simulator = Agent(self.lan, f"simulator{nth}")
            simulator.command = [sys.executable, rig.ROOT / "tests/bench/simulated_agents.py", json.dumps(settings)]
            simulator.launch()
            simulator.await_log("^{.*\n")
            self.simulators.append(simulator)

    def reports(self, since: float = 0) -> list[list[dict[str, Any]]]:
        """Returns the reports of each simulator from this time on."""
        if any(simulator.child.poll() is not None for simulator in self.simulators):
            raise rig.Failed("a simulator has ended")
        logs = [simulator.log.read_text().split("\n")[:-1] for simulator in self.simulators]
        return [[report for report in map(json.loads, log) if report["at"] >= since] for log in logs]

    def listed(self, server: rig.Process) -> set[str]:
        return {row["Address"] for row in server.await_answer("GET", "/v1/service/web?stale")}

    def instances(self) -> dict[str, dict[str, Any]]:
        """Returns all instances, listed or not, by the names of their nodes."""
        rows = self.leader_first()[0].await_answer("GET", "/v1/holdfast/service-instances")
        return {row["NodeName"]: row for row in rows}

    def await_ready(self) -> None:
        def are_connected() -> bool:
            return all(reports and not reports[-1]["unconnected"] for reports in self.reports(began))

        began = time.monotonic()
        super().await_ready()
        rig.until("the simulated agents are connected", are_connected, 60 + self.simulated / 20, 1)

    def conditions(self) -> set[str]:
        return {each["Name"] for each in self.leader_first()[0].ask("GET", "/v1/holdfast/health")["Conditions"] or []}

    def retire(self, server: rig.Process) -> None:
        self.past_silences += server.metric(SILENCES, math.nan)

    def silences(self) -> float:
        """Returns the silences that all servers and their earlier processes have counted; NaN if they are too old."""
        return self.past_silences + sum(server.metric(SILENCES, math.nan) for server in self.servers)


def cpu_seconds(processes: Sequence[rig.Process]) -> list[float]:
    return [process.cpu_seconds() for process in processes]
