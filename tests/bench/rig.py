"""Processes, clients and load for the benchmarks http, services and storms.

Every process listens on the loopback address, on free ports from BASE (default 23200) upwards, and stores its data in
the folder WORK if that is set. BIN names a folder of programs that are already built.
"""

import http.client
import json
import os
import re
import resource
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

# As the packaged unit sets it.
os.environ["GLIBC_TUNABLES"] = "glibc.malloc.tcache_count=127"
# A system's settings may choose a key exchange that costs many times more than X25519, which Go's clients offer.
os.environ.setdefault("OPENSSL_CONF", "/dev/null")
ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("BIN") or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dist").resolve()
BASE = int(os.environ.get("BASE", "23200"))
PORTS = iter(range(BASE, BASE + 60))
FILLERS = 16
NO_LIMITS = "[limits]\nrpc_max_conns_per_client = 0\nhttp_max_conns_per_client = 0\nconsul_max_conns_per_client = 0\n"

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


def prepare() -> None:
    """Builds the programs as packages are built, unless BIN is set, and raises the limit of open files."""
    if "BIN" not in os.environ:
        subprocess.run(["cargo", "build", "--profile", "dist", "--bins", "--locked", "--quiet"], check=True, cwd=ROOT)
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # The caller's addresses and tokens must not reach the programs under test.
    for name in [name for name in os.environ if name.startswith(("HOLDFAST_", "NOMAD_", "CONSUL_"))]:
        del os.environ[name]


def free_port() -> int:
    for port in PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return port
    sys.exit(f"too few free ports from {BASE} upwards: set BASE")


def new_folder(stack: ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("WORK"))))


def until(what: str, is_so: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() > deadline:
            sys.exit(f"not within {seconds} s: {what}")
        time.sleep(0.05)


def in_parallel(count: int, work: Callable[[range], object]) -> None:
    """Divides the numbers below `count` among several threads."""
    with ThreadPoolExecutor(FILLERS) as pool:
        list(pool.map(work, (range(first, count, FILLERS) for first in range(min(FILLERS, count)))))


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
        subprocess.run([BIN / "holdfast", "tls", *words, "--dir", folder], check=True, capture_output=True)
    files = {"ca_file": "ca", "cert_file": "server", "key_file": "server-key"}
    return "http = true\n" + "".join(f'{key} = "{folder}/{stem}.pem"\n' for key, stem in files.items())


class Process:
    """A program that serves HTTP, and perhaps RPC, until `stack` is closed."""

    def __init__(self, stack: ExitStack, name: str, tls: bool = False) -> None:
        self.stack, self.name, self.tls, self.folder = stack, name, tls, new_folder(stack)
        self.port, self.rpc_port, self.token = free_port(), 0, ""

    def start(self, command: Sequence[str | Path]) -> None:
        log = self.stack.enter_context((self.folder / "log").open("w"))
        self.child = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
        self.stack.callback(self.child.wait)
        self.stack.callback(self.child.kill)

    def await_answer(self, method: str, path: str, body: object = None) -> Any:
        """Repeats a request until it succeeds."""
        deadline = time.monotonic() + 60
        while True:
            try:
                return self.ask(method, path, body)
            except (OSError, http.client.HTTPException, Refused) as error:
                if self.child.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{self.name} did not start: {error}\n{(self.folder / 'log').read_text()}")
                time.sleep(0.1)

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

    def metric(self, name: str) -> float:
        """Returns the sum of all series of one of holdfast's metrics."""
        with closing(self.connect()) as conn:
            text = self.send(conn, "GET", "/v1/metrics?format=prometheus")[0].decode()
        values = re.findall(rf"^holdfast_{name}(?:{{.*}})? (\S+)", text, re.MULTILINE)
        if not values:
            sys.exit(f"{self.name} has no metric holdfast_{name}")
        return sum(map(float, values))

    def cpu_seconds(self) -> float:
        return cpu_seconds(Path(f"/proc/{self.child.pid}/stat").read_text())

    def resident_bytes(self) -> int:
        return int(Path(f"/proc/{self.child.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def settle(self) -> None:
        """Waits up to 20 s for the end of work that earlier calls have caused, such as a snapshot."""
        for _ in range(200):
            before = self.cpu_seconds()
            time.sleep(0.1)
            if self.cpu_seconds() == before:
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
    """A server or a relay without limits by client. Its ports are known before it runs."""

    def __init__(self, stack: ExitStack, name: str = "holdfast", tls: bool = False, consul: bool = False) -> None:
        super().__init__(stack, name, tls)
        self.rpc_port = free_port()
        self.rpc_address = f"127.0.0.1:{self.rpc_port}"
        self.listen = f'[listen]\nrpc = "{self.rpc_address}"\n'
        self.listen += f'http = "127.0.0.1:{free_port()}"\nconsul' if consul else "http"
        self.listen += f' = "127.0.0.1:{self.port}"\n'

    def run(self, config: str) -> None:
        config += f"{self.listen}[telemetry]\nprometheus = true\n"
        config += f"[tls]\n{certificates(self.folder)}" if self.tls else ""
        (self.folder / "holdfastd.toml").write_text(config)
        self.start([BIN / "holdfastd", "-c", self.folder / "holdfastd.toml"])

    def serve(self, tables: str = "") -> "Holdfast":
        """Starts a server. Its nodes stay up for an hour without a heartbeat."""
        quotas = "new_nodes_per_client = 0\nvariables_per_namespace = 0\nvariable_bytes_per_namespace = 0\n"
        head = f'name = "hf{self.port}"\ndata_dir = "{self.folder}/data"\n'
        self.run(f'{head}{tables}[heartbeat]\ngrace = "1h"\n{NO_LIMITS}{quotas}')
        return self

    def relay(self, server: "Holdfast", tables: str = "") -> "Holdfast":
        self.run(f'role = "relay"\n[relay]\nservers = ["{server.rpc_address}"]\n{tables}{NO_LIMITS}')
        self.await_answer("GET", "/v1/status/leader")
        return self
