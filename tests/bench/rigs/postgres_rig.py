"""PostgreSQL instances, and the servers that use them, for the benchmarks postgres, memory and unlisting.

PG names the folder of PostgreSQL's programs; the default is Debian's newest.
"""

import os
import pwd
import sys
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import rig

# Options of `subprocess` for PostgreSQL and PgBouncer, which refuse to run as root.
UNPRIVILEGED = {} if os.getuid() else {"user": "nobody", "group": pwd.getpwnam("nobody").pw_gid, "extra_groups": []}


def installed() -> Path:
    versions = Path("/usr/lib/postgresql").glob("*/bin")
    found = os.environ.get("PG") or max(versions, key=lambda path: float(path.parent.name), default=None)
    if not found:
        sys.exit("missing: PostgreSQL (Debian package postgresql); or set PG to the folder of its programs")
    return Path(found).resolve()


class Database:
    """An instance of PostgreSQL, which is stopped when `stack` is closed. Its Unix socket is in `folder`."""

    def __init__(self, stack: ExitStack, superuser: str = "admin") -> None:
        self.programs, self.superuser = installed(), superuser
        self.folder, self.port = rig.new_folder(stack), rig.reserve_port(stack)
        self.data, self.log = self.folder / "data", self.folder / "log"
        self.login = ["-h", self.folder, "-p", self.port, "-U", superuser]
        if UNPRIVILEGED:
            rig.run("chown", "nobody", self.folder)
        stack.callback(self.close)

    def close(self) -> None:
        with suppress(rig.Failed):
            self.crash()

    def tool(self, program: str, *arguments: object) -> str:
        """Runs one of PostgreSQL's programs as the owner of the data."""
        return rig.run(self.programs / program, *arguments, cwd=self.folder, **UNPRIVILEGED)

    def create(self, *options: str) -> None:
        self.tool("initdb", "-D", self.data, "-U", self.superuser, "-E", "UTF8", "--no-locale", *options)

    def append_setting(self, line: str) -> None:
        with (self.data / "postgresql.auto.conf").open("a") as file:
            print(line, file=file)

    def control(self, words: str) -> None:
        listen = f"-h 127.0.0.1 -p {self.port} -k '{self.folder}'"
        self.tool("pg_ctl", "-D", self.data, "-l", self.log, "-o", listen, "-w", *words.split())

    def crash(self) -> None:
        self.control("stop -m immediate")

    def client(self, program: str, *arguments: object) -> str:
        return rig.run(self.programs / program, *self.login, *arguments)

    def sql(self, statement: str, database: str = "hf") -> str:
        return self.client("psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-c", statement, database).strip()

    def await_result(self, query: str, expected: str, seconds: int = 10) -> None:
        rig.until(f"{query} gives {expected}", lambda: self.sql(query) == expected, seconds)

    def leader_first(self, servers: list[Server]) -> list[Server]:
        holder = self.sql("SELECT name FROM holdfast.lease")
        return sorted(servers, key=lambda server: server.server_name != holder)


class Server(rig.Holdfast):
    """A server with the postgres engine, which a supervisor starts again after each exit."""

    def __init__(self, stack: ExitStack, number: int) -> None:
        super().__init__(stack, f"hf{number}")
        self.server_name, self.secret = self.name, self.folder / "secret"
        # The supervisor starts nothing while another thread holds this lock.
        self.start_lock = threading.Lock()

    def copy_secret(self, source: Server) -> None:
        secret = rig.retry(lambda: rig.run(rig.BIN / "holdfast", "operator", "secret", "show", source.data), 10)
        self.secret.touch(0o600)
        self.secret.write_text(secret)

    def use_database(self, url: str, lines: str) -> None:
        """Writes the configuration, with more `lines` for [cluster.postgres]."""
        secret = f'secret_file = "{self.secret}"\n' if self.secret.exists() else ""
        tables = f'[cluster]\nengine = "postgres"\n{secret}[cluster.postgres]\nurl = "{url}"\n{lines}'
        self.configure(tables, rig.NO_CONN_LIMITS)

    def supervise(self, down_seconds: float) -> None:
        """Starts the server and its supervisor, which logs each exit and keeps the process ID in the file "pid"."""
        closed, pid_file = threading.Event(), self.folder / "pid"

        def watch() -> None:
            while True:
                pid_file.write_text(str(self.child.pid))
                while (status := self.child.poll()) is None:
                    if closed.wait(0.02):
                        return
                pid_file.unlink()
                with self.log.open("a") as log:
                    print(f"exit status {status if status >= 0 else 128 - status}", file=log)
                if closed.wait(down_seconds):
                    return
                with self.start_lock:
                    self.launch()

        self.launch()
        supervisor = threading.Thread(target=watch, daemon=True)
        supervisor.start()
        self.stack.callback(supervisor.join)
        self.stack.callback(closed.set)
