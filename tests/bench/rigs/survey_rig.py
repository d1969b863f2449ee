"""A server and an agent with ACLs, of holdfast or of Consul, filled with the data of the benchmark survey."""

import base64
import http.client
import json
import os
import resource
import select
import time
import uuid
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing
from typing import Any

import rig

# The usual size. A scale multiplies each of these, and the rules of a narrow token too.
NODES, KEYS, OWN_SERVICES, TOKENS, SESSIONS, RULES = 200, 10_000, 25, 200, 200, 20
INSTANCES_A_NODE = int(os.environ.get("INSTANCES_A_NODE", "10"))
# The limit of Consul before 1.14.
TXN_OPERATIONS = 64
READ_ALL = 'node_prefix "" { policy = "read" }\nservice_prefix "" { policy = "read" }\n'


def registration(node: int, slot: int, services: int, status: str = "passing") -> dict[str, Any]:
    name = f"s{(node + slot * 21) % services}"
    service = {"ID": f"i{slot}", "Service": name, "Port": 8000 + slot, "Tags": [f"v{node % 2}"]}
    check = {"CheckID": f"c{slot}", "Name": name, "ServiceID": f"i{slot}", "Status": status}
    place = {"Node": f"n{node}", "Address": f"127.2.{node // 250}.{node % 250 + 1}"}
    return place | {"NodeMeta": {"rack": f"r{node // 5}"}, "Service": service, "Check": check}


class System:
    """The two processes. Calls go to the agent. `native` is the port of Nomad's API, which Consul lacks."""

    def __init__(self, server: rig.Process, agent: rig.Process, admin: str, native: int = 0) -> None:
        self.server, self.agent, self.admin, self.native = server, agent, admin, native
        self.conns: dict[int, http.client.HTTPConnection] = {}
        self.nodes = self.keys = self.own_services = self.rules = self.turn = 0
        self.narrow = self.native_narrow = self.reader = self.last_path = ""

    def send(self, conn: http.client.HTTPConnection, method: str, path: str, body: object, token: str) -> None:
        self.last_path = path
        header = "X-Nomad-Token" if conn.port == self.native else "X-Consul-Token"
        conn.request(method, f"/v1/{path}", None if body is None else json.dumps(body), {header: token or self.admin})

    def connect(self, is_native: bool = False) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self.native if is_native else self.agent.port, timeout=120)

    def receive(self, conn: http.client.HTTPConnection) -> tuple[bytes, http.client.HTTPMessage]:
        response = conn.getresponse()
        answer = response.read()
        if response.status != 200:
            raise rig.Failed(f"{self.agent.name}: {self.last_path}: status {response.status}: {answer[:200]!r}")
        return answer, response.headers

    def call(
        self, method: str, path: str, body: object = None, token: str = "", is_native: bool = False
    ) -> tuple[bytes, http.client.HTTPMessage]:
        if is_native not in self.conns:
            self.conns[is_native] = self.connect(is_native)
        self.send(self.conns[is_native], method, path, body, token)
        return self.receive(self.conns[is_native])

    def put(self, path: str, body: object, is_native: bool = False) -> Any:
        return json.loads(self.call("PUT", path, body, is_native=is_native)[0] or "null")

    def put_all(self, count: int, request: Callable[[int], tuple[str, object]], is_native: bool = False) -> None:
        def write(numbers: range) -> None:
            with closing(self.connect(is_native)) as conn:
                for nth in numbers:
                    self.send(conn, "PUT", *request(nth), "")
                    self.receive(conn)

        rig.in_parallel(count, write)

    def pages(self, path: str) -> None:
        """Reads all pages of a list of Nomad's API."""
        token = ""
        while token := self.call("GET", f"{path}&next_token={token}", is_native=True)[1].get("X-Nomad-NextToken"):
            pass

    def command(self, *words: object, source: System | None = None) -> None:
        """Runs the system's own command line. `source` is the Consul that an import reads."""
        consul = source or self
        environment = {"CONSUL_HTTP_ADDR": f"127.0.0.1:{consul.agent.port}", "CONSUL_HTTP_TOKEN": consul.admin}
        port = (self.server if source else self.agent).rpc_port
        environment |= {"HOLDFAST_RPC_ADDR": f"127.0.0.1:{port}", "HOLDFAST_TOKEN": self.admin}
        program = rig.BIN / "holdfast" if self.native else os.environ["CONSUL"]
        rig.run(program, *words, env=os.environ | environment | {"HOME": str(self.agent.folder)})

    def cpu_seconds(self) -> float:
        """Returns the time of the two processes, and of all commands that have ended."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        # The ID that clock_getcpuclockid(3) returns on Linux.
        own = sum(time.clock_gettime(~process.child.pid << 3 | 2) for process in (self.server, self.agent))
        return own + commands.ru_utime + commands.ru_stime

    def settle(self) -> None:
        """Waits until the work that calls have left for later is done. An idle Consul takes about 1 % of a core."""
        for _ in range(400):
            before = self.cpu_seconds()
            time.sleep(0.05)
            if self.cpu_seconds() - before < 0.002:
                return

    def consul_token(self, name: str, policies: Iterable[str]) -> str:
        made = [self.put("acl/policy", {"Name": f"{name}{nth}", "Rules": it}) for nth, it in enumerate(policies)]
        return self.put("acl/token", {"Policies": [{"ID": policy["ID"]} for policy in made]})["SecretID"]

    def fill(self, scale: float) -> System:
        self.nodes, self.keys, self.own_services = (round(count * scale) for count in (NODES, KEYS, OWN_SERVICES))
        rules = self.rules = round(RULES * scale)
        for slots in (range(1), range(1, INSTANCES_A_NODE)):
            bodies = [registration(node, slot, self.nodes) for slot in slots for node in range(self.nodes)]
            self.put_all(len(bodies), lambda nth, bodies=bodies: ("catalog/register", bodies[nth]))
        self.put("catalog/register", registration(1, 0, self.nodes, "critical"))

        def key(nth: int) -> str:
            return f"team{nth % rules}/key{nth}"

        def batch(nth: int) -> tuple[str, object]:
            numbers = range(nth * TXN_OPERATIONS, min((nth + 1) * TXN_OPERATIONS, self.keys))
            value = base64.b64encode(b"v" * 100).decode()
            return "txn", [{"KV": {"Verb": "set", "Key": key(nth), "Value": value}} for nth in numbers]

        self.put_all(-(-self.keys // TXN_OPERATIONS), batch)
        self.put_all(round(TOKENS * scale), lambda _: ("acl/token", {}))
        self.put_all(round(SESSIONS * scale), lambda _: ("session/create", {"TTL": "1h"}))
        self.reader = self.consul_token("reader", [READ_ALL])
        self.narrow = self.consul_token("team", (f'key_prefix "team{n}/" {{ policy = "read" }}' for n in range(rules)))
        if self.native:
            self.put_all(self.keys, lambda nth: (f"var/{key(nth)}", {"Items": {"a": "v" * 100}}), is_native=True)
            paths = "".join(f'path "team{nth}/*" {{ capabilities = ["list"] }}\n' for nth in range(rules))
            policy = {"Name": "teams", "Rules": f'namespace "default" {{ variables {{\n{paths}}} }}'}
            self.put("acl/policy/teams", policy, is_native=True)
            self.native_narrow = self.put("acl/token", {"Type": "client", "Policies": ["teams"]}, True)["SecretID"]
        return self


class Watchers:
    """Blocking queries that ask again after each answer, as clients do. Paths of Nomad's API begin with /v1/."""

    def __init__(self, stack: ExitStack, system: System, paths: Sequence[str], token: str) -> None:
        self.system, self.token = system, token
        conns = [stack.enter_context(closing(system.connect(path.startswith("/v1/")))) for path in paths]
        self.paths = {conn: path.removeprefix("/v1/") for conn, path in zip(conns, paths, strict=True)}
        for conn, path in self.paths.items():
            system.send(conn, "GET", path, None, self.token)
        for conn in self.paths:
            self.ask_again(conn)
        self.drain()

    def ask_again(self, conn: http.client.HTTPConnection) -> None:
        headers, path = self.system.receive(conn)[1], self.paths[conn]
        index = headers.get("X-Consul-Index") or headers["X-Nomad-Index"]
        self.system.send(conn, "GET", f"{path}{'&' if '?' in path else '?'}index={index}", None, self.token)

    def drain(self) -> None:
        poll, conns = select.poll(), {conn.sock.fileno(): conn for conn in self.paths}
        for number in conns:
            poll.register(number, select.POLLIN)
        while ready := poll.poll(50):
            for number, _ in ready:
                self.ask_again(conns[number])


def holdfast(stack: ExitStack) -> System:
    server, agent = rig.Holdfast(stack, "server"), rig.Holdfast(stack, "agent", consul=True)
    server.serve("[acl]\nenabled = true\n", f'{rig.NO_LIMITS}memory = "4GiB"\n')
    admin = server.await_answer("POST", "/v1/acl/bootstrap")["SecretID"]
    (agent.folder / "token").touch(0o600)
    (agent.folder / "token").write_text(admin)
    node = f'[node]\nenabled = true\nstate_dir = "{agent.folder}/state"\ntoken_file = "{agent.folder}/token"\n'
    agent.relay([server], f"[acl]\nenabled = true\n{node}", f'{rig.NO_CONN_LIMITS}memory = "4GiB"\n')
    rig.until("the agent's node", lambda: len(agent.ask("GET", f"/v1/catalog/nodes?token={admin}")) == 2)
    return System(server, agent, admin, agent.http_port)


def consul(stack: ExitStack) -> System:
    admin, join, processes = str(uuid.uuid4()), rig.reserve_port(stack), []
    for name in ("server", "agent"):
        process = rig.Process(stack, f"consul-{name}")
        ports = {"http": process.port, "serf_lan": join if name == "server" else rig.reserve_port(stack)}
        config = {
            "node_name": process.name,
            "data_dir": f"{process.folder}/data",
            "bind_addr": "127.0.0.1",
            "client_addr": "127.0.0.1",
            "disable_update_check": True,
            "ports": ports | {"server": rig.reserve_port(stack), "serf_wan": -1, "dns": -1},
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": admin, "agent": admin}},
            "limits": {"http_max_conns_per_client": 10_000},
        }
        config |= {"server": True, "bootstrap": True} if name == "server" else {"retry_join": [f"127.0.0.1:{join}"]}
        (process.folder / "consul.json").write_text(json.dumps(config | {"retry_interval": "1s"}))
        process.start([os.environ["CONSUL"], "agent", "-config-file", process.folder / "consul.json"])
        process.await_answer("PUT", f"/v1/acl/token?token={admin}", {}, 120)
        processes.append(process)
    return System(processes[0], processes[1], admin)
