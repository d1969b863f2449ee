"""Starts a compose project, given in JSON, with only its image changed, and checks what its users rely on."""

import base64
import json
import os
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rig import (
    BACKEND_PORT,
    GATEWAY,
    IMAGE,
    SUBNET,
    api,
    cleaned_up,
    eventually,
    expect,
    has_leader,
    podman,
    request,
    run,
    same,
    step,
    stop,
)

LEADER_SECONDS = 40
VALUE = b"kept\x00\xff"
Service = dict[str, Any]


@dataclass
class Project:
    spec: dict[str, Any]
    folder: Path
    # Each replacement of the containers gives them other addresses.
    generation: int = 0
    started: float = 0

    @property
    def token(self) -> str | None:
        return self.spec.get("management_token")

    def having(self, key: str, *values: object) -> list[Service]:
        return [one for one in self.spec["services"] if one["expect"].get(key) in (values or (True,))]

    def agents(self) -> list[Service]:
        return self.having("role", "server", "client")

    def address(self, service: Service) -> str:
        return f"{SUBNET}.{10 + 50 * self.generation + self.spec['services'].index(service)}"

    def hosts(self, key: str) -> list[str]:
        return [self.address(one) for one in self.having(key)]

    def mount(self, service: Service, number: int) -> str:
        mount = service["mounts"][number]
        source = self.folder / f"{service['name']}-{number}"
        if mount["type"] == "file":
            source.write_text(mount["content"])
        elif mount["type"] == "folder" and not source.exists():
            source.mkdir()
            for name, content in mount["files"].items():
                (source / name).write_text(content if isinstance(content, str) else json.dumps(content))
            os.chown(source, *mount.get("owner", (0, 0)))
        origin = mount["name"] if mount["type"] == "volume" else source
        return f"--volume={origin}:{mount['target']}" + (":ro" if mount.get("read_only") else "")

    def create(self, service: Service) -> None:
        options = [f"--name={service['name']}", "--network=test", f"--ip={self.address(service)}"]
        for key, option in [("container_name", "network-alias"), ("hostname", "hostname"), ("user", "user")]:
            options += [f"--{option}={service[key]}"] if service.get(key) else []
        options += [f"--entrypoint={json.dumps(service['entrypoint'])}"] if service.get("entrypoint") else []
        options += [f"--env={name}={value}" for name, value in service.get("environment", {}).items()]
        options += [f"--publish={port}" for port in service.get("ports", [])]
        options += [self.mount(service, number) for number in range(len(service.get("mounts", [])))]
        podman("run", "--detach", *options, IMAGE, *(service.get("command") or []))

    def start(self, services: list[Service]) -> None:
        """Starts services in the order of the file, which must name each after those that it depends on."""
        self.started = time.monotonic()
        for service in services:
            for name, condition in service.get("depends_on", {}).items():
                if condition == "service_healthy":
                    self.await_health(next(one for one in self.spec["services"] if one["name"] == name))
            self.create(service)

    def await_health(self, service: Service) -> None:
        kind, *words = service["healthcheck"]
        eventually(lambda: podman("exec", service["name"], *(["sh", "-c"] if kind == "CMD-SHELL" else []), *words))

    def check_leader(self) -> None:
        self.start(self.agents())
        hosts, servers = self.hosts("http"), len(self.having("role", "server"))

        def is_whole() -> None:
            for host in hosts:
                has_leader(host)
            same(servers, len(api(hosts[0], "status/peers")))
            # Nodes that had random host names stay listed after a replacement, as in Consul.
            members = api(hosts[0], "agent/members", token=self.token)
            alive = sum(member["Status"] == 1 for member in members)
            expect(alive == len(self.agents()) or (self.generation and alive > len(self.agents())), members)

        eventually(lambda: [has_leader(host) for host in hosts], self.started + LEADER_SECONDS - time.monotonic())
        eventually(is_whole)

    def check_health(self) -> None:
        for service in self.agents():
            if service.get("healthcheck"):
                self.await_health(service)

    def check_jobs(self) -> None:
        for job in self.having("role", "job"):
            self.start([job])
            same("0", podman("wait", job["name"]))

    def check_ports(self) -> None:
        for service in self.having("http"):
            if any(port.split(":")[-1] == "8500" for port in service.get("ports", [])):
                port = podman("port", service["name"], "8500/tcp").rsplit(":", 1)[1]
                same(200, request(f"127.0.0.1:{port}", "/v1/status/leader")[0])
            # Other containers use the service's name.
            same(
                200, request(f"{self.address(service)}:8500", "/v1/status/leader", headers={"Host": service["name"]})[0]
            )

    def check_key(self) -> None:
        host = self.hosts("http")[-1]
        same(True, eventually(lambda: api(host, "kv/test/key", "PUT", VALUE, self.token)))
        self.check_key_is_there()
        status = request(f"{host}:8500", "/v1/kv/test/anonymous", "PUT", b"x")[0]
        same(403 if self.spec["expect"]["anonymous_denied"] else 200, status)

    def check_key_is_there(self) -> None:
        for host in self.hosts("http"):
            found = eventually(lambda host=host: api(host, "kv/test/key", token=self.token))
            same(VALUE, base64.b64decode(found[0]["Value"]))

    def check_service(self) -> None:
        check = {"HTTP": f"http://{GATEWAY}:{BACKEND_PORT}/health", "Interval": "1s"}
        tags = ["traefik.http.routers.probe.rule=Host(`probe.test`)"]
        body = {"Name": "probe", "Address": GATEWAY, "Port": BACKEND_PORT, "Tags": tags, "Check": check}
        api(self.hosts("http")[-1], "agent/service/register", "PUT", json.dumps(body).encode(), self.token)
        for host in self.hosts("http"):
            eventually(lambda host=host: same(1, len(api(host, "health/service/probe?passing", token=self.token))))

    def check_dns(self) -> None:
        # Where anonymous callers may read nothing and the project gives DNS no token, DNS must hide the service.
        is_hidden = self.spec["expect"]["anonymous_denied"] and not self.spec["expect"].get("dns_has_token")
        name = f"probe.service.{self.spec['expect']['domain']}"

        def resolves(host: str, transport: str) -> None:
            said = run("dig", f"@{host}", "-p", "8600", "+tries=1", transport, "+noall", "+comments", "+answer", name)
            expect("ANSWER: 0," in said if is_hidden else said.endswith(f"A\t{GATEWAY}"), said)

        for host in self.hosts("dns"):
            for transport in ("+notcp", "+tcp"):
                eventually(lambda host=host, transport=transport: resolves(host, transport))

    def check_page(self) -> None:
        for host in self.hosts("http"):
            status, page = request(f"{host}:8500", "/ui/")
            same(host in self.hosts("ui"), status == 200 and b"<title>holdfast" in page)
        for host in self.hosts("ui"):
            same(200, request(f"{host}:8500", "/ui/main.js")[0])
            headers = {"X-Nomad-Token": self.token} if self.token else {}
            same(200, request(f"{host}:8500", "/ui/api/v1/status/leader", headers=headers)[0])

    def check_traefik(self) -> None:
        endpoint = "--providers.consulcatalog.endpoint"
        command = [os.environ["TRAEFIK"], "--global.checknewversion=false", "--global.sendanonymoususage=false"]
        command += ["--entrypoints.web.address=127.0.0.1:8000", "--providers.consulcatalog.refreshinterval=1s"]
        command += [f"{endpoint}.address={self.hosts('http')[0]}:8500"]
        command += [f"{endpoint}.token={self.token}"] if self.token else []
        with subprocess.Popen(command, cwd=self.folder) as traefik:
            try:
                eventually(
                    lambda: same((200, b"backend"), request("127.0.0.1:8000", "/", headers={"Host": "probe.test"}))
                )
            finally:
                traefik.kill()

    def check_stop(self) -> None:
        stop(*(one["name"] for one in self.agents()))

    def check_replacement(self) -> None:
        podman("rm", "--all", "--force", "--volumes")
        self.generation += 1
        self.check_leader()
        self.check_key_is_there()
        same(True, eventually(lambda: api(self.hosts("http")[0], "kv/test/later", "PUT", b"x", self.token)))


def check_project(path: Path) -> None:
    with tempfile.TemporaryDirectory() as folder, cleaned_up():
        project = Project(json.loads(path.read_text()), Path(folder))
        if not step(f"{path.name}: a leader within {LEADER_SECONDS} seconds, and all members", project.check_leader):
            return
        for name, check, applies in [
            ("its own health checks", project.check_health, any(one.get("healthcheck") for one in project.agents())),
            ("its jobs", project.check_jobs, project.having("role", "job")),
            ("its published ports and names", project.check_ports, True),
            ("a key", project.check_key, True),
            ("a service with an HTTP check", project.check_service, True),
            ("DNS", project.check_dns, True),
            ("the page", project.check_page, True),
            ("Traefik finds the service", project.check_traefik, os.environ.get("TRAEFIK")),
            ("a prompt stop", project.check_stop, True),
            ("keys survive replacement", project.check_replacement, project.spec["expect"]["survives_replacement"]),
        ]:
            if applies:
                step(f"{path.name}: {name}", check)
