"""Processes, clients and load for the benchmarks.

Every process listens on the loopback address. These variables apply to every script that uses this module:

    BIN=target/debug     a folder of programs that are already built; by default they are built as packages are
    WORK=/big/disk       the folder for the servers' data; by default the temporary folder
    BASE=23200           free ports from this one upwards; by default the kernel chooses them
"""

import base64
import http.client
import json
import os
import re
import resource
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Self

sys.path.append(str(Path(__file__).resolve().parents[1] / "python"))
import launcher
from launcher import Failed, Program, until

# As the packaged unit sets it.
os.environ["GLIBC_TUNABLES"] = "glibc.malloc.tcache_count=127"
# A system's settings may choose a key exchange that costs many times more than X25519, which Go's clients offer.
os.environ.setdefault("OPENSSL_CONF", "/dev/null")
# Turns off the search for updates in the commands of Nomad and Consul.
os.environ["CHECKPOINT_DISABLE"] = "1"
ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("BIN") or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dist").resolve()
BASE = int(os.environ.get("BASE") or 0)
FILLERS = 16
# Lines for [limits].
NO_CONN_LIMITS = "rpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0\n"
NO_LIMITS = f"{NO_CONN_LIMITS}new_nodes_per_client = 0\nvariables_per_namespace = 0\nvariable_bytes_per_namespace = 0\n"
# The configuration that `Holdfast.put_large` needs.
LARGE_VARIABLES = '[variables]\nmax_size = "512KiB"\n'

# The script for wrk. Its arguments are the method, the format of the path, the number of paths, the format of the body,
# a seed and the server's process ID. After a warm-up, in which the TLS handshakes end, it prints the server's line of
# /proc. It has no function `response`, because wrk is then too slow to keep a server busy.
LOAD = r"""
local WARM_UP = 1000
local method, path, count, body, seed, pid, sent, reads = nil, nil, 0, nil, 0, nil, 0, {}

function init(args)
    method, path, count, body, seed, pid = args[1], args[2], tonumber(args[3]), args[4], tonumber(args[5]), args[6]
    math.randomseed(seed)
end

function request()
    sent = sent + 1
    if sent == WARM_UP then
        io.write("warm " .. io.open("/proc/" .. pid .. "/stat"):read("*a"))
        io.flush()
    end
    local nth = math.random(count) - 1
    if method == "GET" then
        reads[nth] = reads[nth] or wrk.format(method, path:format(nth))
        return reads[nth]
    end
    return wrk.format(method, path:format(nth), nil, body:format(string.format("%050d%050d", seed, sent)))
end

function done(summary)
    local errors = summary.errors
    local failed = errors.status + errors.connect + errors.read + errors.write + errors.timeout
    print(string.format("answered %d failed %d", summary.requests - WARM_UP, failed))
end
"""


class Refused(Exception):
    """A server answered a call with an error."""


def prepare(features: str = "") -> None:
    """Builds the programs as packages are built, unless BIN is set, and sets up this process for running them."""
    if not os.environ.get("BIN"):
        build = ["cargo", "build", "--profile", "dist", "--bins", "--locked", "--quiet"]
        subprocess.run(build + (["--features", features] if features else []), check=True, cwd=ROOT)
    sys.stdout.reconfigure(line_buffering=True)
    # An exit closes the stacks, which end the processes and remove their data.
    for number in (signal.SIGHUP, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda received, _: sys.exit(128 + received))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # The caller's addresses and tokens must not reach the programs under test.
    for name in [name for name in os.environ if name.startswith(("HOLDFAST_", "NOMAD_", "CONSUL_"))]:
        del os.environ[name]


def prepare_built(folder: Path) -> None:
    """Like `prepare`, for a script whose arguments name the programs: `folder` takes the place of BIN."""
    global BIN
    BIN, os.environ["BIN"] = folder, str(folder)
    prepare()


def require(program: str) -> None:
    if not shutil.which(program):
        sys.exit(f"missing: {program} (Debian package {program})")


def is_wanted(row: str) -> bool:
    """Returns whether the name of a row begins with an argument of the script, or there are no arguments."""
    return row.startswith(tuple(sys.argv[1:]) or "")


def reserve_port(stack: ExitStack) -> int:
    return launcher.reserve_port(stack, BASE)


def new_folder(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("WORK"))))


def retry(action: Callable[[], Any], seconds: float) -> Any:
    """Repeats `action` while it fails, and returns its result. After `seconds`, its last failure is raised."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return action()
        except Failed:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


def run(*command: object, **options: Any) -> str:
    """Returns the output of a command that must succeed. The options are those of `subprocess.run`."""
    words = [str(word) for word in command]
    ended = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options)
    if ended.returncode:
        raise Failed(f"{' '.join(words)}: exit status {ended.returncode}\n{ended.stdout}{ended.stderr}".rstrip())
    return ended.stdout


def version(peer: str) -> str:
    ended = subprocess.run([peer, "-v"], check=True, capture_output=True, text=True)
    return (ended.stdout + ended.stderr).splitlines()[0]


def print_indented(lines: Iterable[str]) -> None:
    for line in lines:
        print(f"    {line}")


def in_parallel(count: int, work: Callable[[range], object], threads: int = FILLERS) -> None:
    """Divides the numbers below `count` among several threads."""
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(work, (range(first, count, threads) for first in range(min(threads, count)))))


def cpu_seconds(stat: str) -> float:
    """Returns the user and system time in the text of /proc/PID/stat."""
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def verdict(is_met: bool) -> str:
    return "" if is_met else ": missed"


def client_context() -> ssl.SSLContext:
    """Returns TLS settings that accept any certificate, which saves the load generator's time."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.set_ecdh_curve(os.environ.get("CURVE", "X25519"))
    return context


def certificates(folder: Path) -> str:
    """Creates a CA and a server's P-256 certificate. Returns the lines of [tls] for HTTPS, which Nomad also reads."""
    for words in (["ca"], ["cert", "--server"]):
        run(BIN / "holdfast", "tls", *words, "--dir", folder)
    files = {"ca_file": "ca", "cert_file": "server", "key_file": "server-key"}
    return "http = true\n" + "".join(f'{key} = "{folder}/{stem}.pem"\n' for key, stem in files.items())


class Process(Program):
    """A program that listens on `port`, usually for HTTP, and perhaps for RPC, until `stack` is closed."""

    def __init__(self, stack: ExitStack, name: str, tls: bool = False) -> None:
        self.stack, self.tls, self.folder = stack, tls, new_folder(stack)
        self.port, self.rpc_port, self.token = reserve_port(stack), 0, ""
        super().__init__(name, self.folder / "log")

    def start(self, command: Sequence[str | Path], group: bool = False, **options: Any) -> None:
        if not hasattr(self, "child"):
            self.stack.callback(self.stop)
        super().start(command, group, **options)

    def pause(self, seconds: float) -> None:
        self.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.send_signal(signal.SIGCONT)

    def log_lines(self) -> list[str]:
        return self.log.read_text().splitlines()

    def await_answer(self, method: str, path: str, body: object = None, seconds: float = 60) -> Any:
        """Repeats a request until it succeeds."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                return self.ask(method, path, body)
            except (OSError, http.client.HTTPException, Refused) as error:
                if self.child.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{self.name} did not start: {error}\n{self.log.read_text()}")
                time.sleep(0.05)

    def connect(self) -> http.client.HTTPConnection:
        if self.tls:
            return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=client_context())
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)

    def send(
        self, conn: http.client.HTTPConnection, method: str, path: str, body: object = None
    ) -> tuple[bytes, http.client.HTTPResponse]:
        """Sends `body` as JSON. Returns the body of a response with the status 200, and the response."""
        text = None if body is None else json.dumps(body).encode()
        conn.request(method, path, text, {"X-Nomad-Token": self.token} if self.token else {})
        response = conn.getresponse()
        answer = response.read()
        if response.status != 200:
            raise Refused(f"{self.name}: {method} {path}: {response.status} {answer[:200]!r}")
        return answer, response

    def ask(self, method: str, path: str, body: object = None) -> Any:
        with closing(self.connect()) as conn:
            return json.loads(self.send(conn, method, path, body)[0] or "null")

    def index(self, path: str) -> int:
        """Returns the index with which a blocking query of `path` waits for the next change."""
        with closing(self.connect()) as conn:
            return int(self.send(conn, "GET", path)[1].headers["X-Nomad-Index"])

    def put_all(self, count: int, path: str, body: object) -> None:
        """Writes `body` to `count` paths, whose format is `path`."""

        def write(numbers: range) -> None:
            with closing(self.connect()) as conn:
                for nth in numbers:
                    self.send(conn, "PUT", path % nth, body)

        in_parallel(count, write)

    def metric(self, name: str, default: float | None = None) -> float:
        """Returns the sum of all series of one of holdfast's metrics. Without a `default`, it must exist."""
        with closing(self.connect()) as conn:
            text = self.send(conn, "GET", "/v1/metrics?format=prometheus")[0].decode()
        values = re.findall(rf"^holdfast_{name}(?:{{.*}})? (\S+)", text, re.MULTILINE)
        if not values:
            if default is None:
                sys.exit(f"{self.name} has no metric holdfast_{name}")
            return default
        return sum(map(float, values))

    def cpu_seconds(self) -> float:
        return cpu_seconds(Path(f"/proc/{self.child.pid}/stat").read_text())

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.child.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def status_bytes(self, name: str) -> int:
        """Returns one of the sizes in /proc/PID/status."""
        return int(Path(f"/proc/{self.child.pid}/status").read_text().partition(f"\n{name}:")[2].split()[0]) * 1024

    def private_bytes(self) -> int:
        """Returns the resident memory without the pages of files, such as the program, which the kernel can reclaim."""
        return self.status_bytes("RssAnon")

    def settle(self, *others: Process) -> None:
        """Waits up to 20 s until this process and `others` end the work of earlier calls, such as a snapshot."""
        busy = [self, *others]
        for _ in range(200):
            before = [process.cpu_seconds() for process in busy]
            time.sleep(0.1)
            busy = [process for process, used in zip(busy, before, strict=True) if process.cpu_seconds() != used]
            if not busy:
                return

    def wrk(self, path: str, count: int, seconds: int, seed: int, body: str = "", gzip: bool = False) -> float:
        """Returns the CPU time of a call in microseconds, with the work that it leaves for later.

        CALLERS connections call `count` paths at random, whose format is `path`. With `body`, the format of a body
        around a new value of 100 bytes, the calls are writes.
        """
        (self.folder / "load.lua").write_text(LOAD)
        command = ["wrk", "-t1", f"-c{os.environ.get('CALLERS', '64')}", f"-d{seconds + 60}s", "--timeout=30s"]
        command += ["-H", f"X-Nomad-Token: {self.token}"] if self.token else []
        command += ["-H", "Accept-Encoding: gzip"] if gzip else []
        command += ["-s", f"{self.folder}/load.lua", f"{'https' if self.tls else 'http'}://127.0.0.1:{self.port}"]
        command += ["--", "PUT" if body else "GET", path, str(count), body, str(seed), str(self.child.pid)]
        self.settle()
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as load:
            assert load.stdout
            warm = next((line for line in load.stdout if line.startswith("warm ")), "")
            time.sleep(seconds)
            load.send_signal(signal.SIGINT)
            said = load.stdout.read()
        self.settle()
        found = re.search(r"^answered ([1-9]\d*) failed 0$", said, re.MULTILINE)
        if not found:
            sys.exit(f"{self.name}: calls of {path} failed:\n{said}")
        return (self.cpu_seconds() - cpu_seconds(warm)) * 1e6 / int(found[1])


class Holdfast(Process):
    """A server or a relay. Its ports are known before it runs."""

    def __init__(self, stack: ExitStack, name: str = "holdfast", tls: bool = False, consul: bool = False) -> None:
        super().__init__(stack, name, tls)
        self.rpc_port = reserve_port(stack)
        self.rpc_address = f"127.0.0.1:{self.rpc_port}"
        self.listen = f'[listen]\nrpc = "{self.rpc_address}"\n'
        self.http_port = reserve_port(stack) if consul else self.port
        self.listen += f'http = "127.0.0.1:{self.http_port}"\nconsul' if consul else "http"
        self.listen += f' = "127.0.0.1:{self.port}"\n'
        self.consul_limit = "consul_max_conns_per_client = 0\n" if consul else ""
        self.programs, self.server_name = BIN, f"hf{self.port}"
        self.config, self.data = self.folder / "holdfastd.toml", self.folder / "data"

    def write_config(self, head: str, limits: str) -> None:
        tls = f"[tls]\n{certificates(self.folder)}" if self.tls else ""
        self.config.write_text(f"{head}\n{self.listen}{tls}[limits]\n{limits}{self.consul_limit}")

    def configure(self, tables: str = "", limits: str = NO_LIMITS) -> None:
        """Writes the configuration of a server, for its next start."""
        self.write_config(f'name = "{self.server_name}"\ndata_dir = "{self.data}"\n{tables}', limits)

    def launch(self, wrapper: Sequence[str] = (), **options: Any) -> None:
        """Starts holdfastd with the configuration and the data that it has."""
        self.start([*wrapper, self.programs / "holdfastd", "-c", self.config], **options)

    def serve(self, tables: str = "", limits: str = NO_LIMITS) -> Self:
        self.configure(tables, limits)
        self.launch()
        return self

    def relay(self, servers: Sequence[Holdfast], tables: str = "", limits: str = NO_CONN_LIMITS) -> Self:
        upstreams = json.dumps([server.rpc_address for server in servers])
        self.write_config(f'role = "relay"\n[relay]\nservers = {upstreams}\n{tables}', limits)
        self.launch()
        self.await_answer("GET", "/v1/status/leader")
        return self

    def restart(self, number: int, down_seconds: float) -> None:
        self.stop(number)
        time.sleep(down_seconds)
        self.launch()

    def put_large(self, count: int) -> None:
        """Writes `count` variables of 480 KiB of random text."""
        (self.folder / "value").write_bytes(base64.b64encode(os.urandom(360 * 1024)))

        def write(numbers: range) -> None:
            for nth in numbers:
                cli([self], "var put --force", f"fill/{nth}", f"value=@{self.folder}/value")

        in_parallel(count, write, threads=4)


def addresses(servers: Iterable[Holdfast]) -> str:
    return ",".join(server.rpc_address for server in servers)


def pids(processes: Iterable[Process]) -> str:
    return ",".join(str(process.child.pid) for process in processes)


def cli(servers: Iterable[Holdfast], words: str, *arguments: object) -> str:
    """Returns the output of a holdfast command that must succeed. Only `words` is split at spaces."""
    return run(BIN / "holdfast", "--address", addresses(servers), *words.split(), *arguments)


def cluster_table(join: list[str], size: int = 3) -> str:
    return f"[cluster]\nbootstrap_expect = {size}\njoin = {json.dumps(join)}\n"


class Cluster:
    """Three fresh, healthy servers with Raft. `config` continues their table [cluster]."""

    def __init__(self, stack: ExitStack, config: str = "") -> None:
        self.servers = [Holdfast(stack, f"hf{nth}") for nth in range(3)]
        for server in self.servers:
            server.serve(cluster_table([each.rpc_address for each in self.servers]) + config)
        self.await_health()

    def await_health(self) -> None:
        try:
            retry(lambda: cli(self.servers, "--timeout 1s server health"), 60)
        except Failed:
            print_indented(f"{server.name}: {line}" for server in self.servers for line in server.log_lines()[-5:])
            raise

    def leader_first(self) -> list[Holdfast]:
        """Waits for a leader, and returns it and the two followers."""

        def find() -> Holdfast | None:
            address = self.servers[0].await_answer("GET", "/v1/status/leader")
            return next((server for server in self.servers if server.rpc_address == address), None)

        at = self.servers.index(until("a leader", find))
        return self.servers[at:] + self.servers[:at]


class Bench:
    """A run of `holdfast bench` in the background, which ends at the latest when `stack` is closed."""

    def __init__(self, stack: ExitStack, servers: Iterable[Holdfast], words: str) -> None:
        folder = new_folder(stack)
        self.output, self.errors = folder / "output", folder / "errors"
        command = [BIN / "holdfast", "--address", addresses(servers), "bench", *words.split()]
        with self.output.open("w") as output, self.errors.open("w") as errors:
            self.child = stack.enter_context(subprocess.Popen(command, stdout=output, stderr=errors))
        stack.callback(self.child.kill)

    def succeeds(self) -> bool:
        return self.child.wait() == 0

    def lines(self, pattern: str = "", skip: int = 0) -> list[str]:
        """Waits for the end. Returns the matching lines of the report after the first `skip`, and all errors."""
        self.child.wait()
        report = self.output.read_text().splitlines()[skip:]
        return [line for line in report if re.search(pattern, line)] + self.errors.read_text().splitlines()

    def report(self) -> dict[str, Any]:
        """Waits for the end of a run with --json."""
        self.child.wait()
        report = json.loads(self.output.read_text() or "{}")
        if "results" not in report:
            raise Failed(f"no report: {self.errors.read_text().strip()}")
        return report

    def figure(self, keys: str) -> float:
        """Returns the sum of these figures of the report. A figure that the report omits counts as 0."""
        results = self.report()["results"]
        return sum(results.get(key) or 0 for key in keys.split())


def failover_row(title: str, servers: list[Holdfast], seconds: int, fault: Callable[[], object]) -> bool:
    """Prints what callers of `servers` see during a fault. Returns whether all guarantees held."""
    print(f"\n{title}")
    with ExitStack() as stack:
        bench = Bench(stack, servers, f"failover --duration {os.environ.get('FAILOVER_SECONDS', seconds)}s")
        time.sleep(3)
        fault()
        print_indented(bench.lines(skip=2))
        return bench.succeeds()


def consul(stack: ExitStack, name: str = "consul") -> Process:
    """Starts the program in CONSUL as a single server that contacts nothing."""
    server = Process(stack, name)
    ports = {"http": server.port, "server": reserve_port(stack), "serf_lan": reserve_port(stack)}
    config = {
        "server": True,
        "bootstrap": True,
        "data_dir": f"{server.folder}/data",
        "bind_addr": "127.0.0.1",
        "client_addr": "127.0.0.1",
        "disable_update_check": True,
        "ports": ports | {"serf_wan": -1, "dns": -1},
        "limits": {"http_max_conns_per_client": 10_000},
        # Shortens the first election.
        "performance": {"raft_multiplier": 1},
    }
    (server.folder / "consul.json").write_text(json.dumps(config))
    server.start([os.environ["CONSUL"], "agent", "-config-file", server.folder / "consul.json"])
    return server
