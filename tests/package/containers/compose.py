"""Checks packaging/compose.yaml with a real Compose, which calls a podman service of this test."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from rig import attempt, cleaned_up, eventually, expect, podman, run, same, skip, step, stop

FILE = Path(__file__).resolve().parents[3] / "packaging" / "compose.yaml"
COMPOSE = os.environ.get("COMPOSE", "docker-compose")


class Cluster:
    def __init__(self, socket: str) -> None:
        self.socket = socket
        self.enrolled: list[str] = []

    def compose(self, *arguments: str) -> None:
        run("env", f"DOCKER_HOST={self.socket}", COMPOSE, "--file", str(FILE), "--project-name=secure", *arguments)

    def container(self, service: str) -> str:
        return podman("ps", "--all", "--quiet", f"--filter=label=com.docker.compose.service={service}")

    def holdfast(self, *arguments: str) -> str:
        return podman("exec", self.container("server1"), "holdfast", *arguments)

    def enrolments(self) -> list[str]:
        return sorted(one["id"] for one in json.loads(self.holdfast("enrolment", "list", "--json")))

    def up(self) -> None:
        def is_whole() -> None:
            said = self.holdfast("status")
            expect("3 alive; 3 voting" in said and "1 ready" in said, said)
            self.holdfast("server", "health")

        self.compose("up", "--detach", "--no-build")
        eventually(is_whole, 150)

    def first_up(self) -> None:
        eventually(lambda: run("podman", f"--url={self.socket}", "version"))
        self.up()
        self.holdfast("var", "put", "test/kept", "a=b")
        self.enrolled = self.enrolments()
        same("initialized", podman("exec", self.container("agent"), "ls", "/consul/data"))

    def is_secure(self) -> None:
        def status(*arguments: str) -> bytes:
            curl = ["curl", "--silent", "--output", "/dev/null", "--write-out", "%{http_code}"]
            return attempt("podman", "exec", self.container("server2"), *curl, *arguments).stdout

        ca = "/var/lib/holdfast/machine/enrolment/ca.pem"
        same(b"403", status("--cacert", ca, "https://server1:4646/v1/var/test/kept"))
        expect(status("http://server1:4646/v1/status/leader") != b"200", "HTTP works without TLS")
        same(b"403", status("--request", "PUT", "http://agent:8500/v1/kv/key"))
        token = self.holdfast("profile", "show", "--token")
        same(b"200", status("--request", "PUT", "--header", f"X-Consul-Token: {token}", "http://agent:8500/v1/kv/key"))

    def second_up(self) -> None:
        def running() -> list[str]:
            return sorted(podman("ps", "--format", "{{.ID}} {{.StartedAt}}").splitlines())

        before = running()
        self.up()
        same((before, self.enrolled), (running(), self.enrolments()))

    def down_and_up(self) -> None:
        stop(*podman("ps", "--quiet").split())
        self.compose("down")
        self.up()
        self.holdfast("var", "get", "test/kept")
        same(self.enrolled, self.enrolments())


def check_compose() -> None:
    if not shutil.which(COMPOSE):
        skip(f"missing: {COMPOSE}: PACKAGING/COMPOSE.YAML WAS NOT TESTED")
        return
    with tempfile.TemporaryDirectory() as folder, cleaned_up():
        cluster = Cluster(f"unix://{folder}/podman.sock")
        command = ["podman", "system", "service", "--time=0", cluster.socket]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as service:
            try:
                if step("compose.yaml: one up makes three servers and an agent", cluster.first_up):
                    step("compose.yaml: TLS and ACLs", cluster.is_secure)
                    step("compose.yaml: a second up changes nothing", cluster.second_up)
                    step("compose.yaml: the cluster survives down and up", cluster.down_and_up)
            finally:
                service.kill()
