"""A large service in Consul's catalog, tokens for its watchers, and changes that concern none of them."""

import base64
import http.client
import itertools
import json
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Any

import rig

WATCHED = "/v1/health/service/web"
RULES = 'service "web" { policy = "read" }\nnode_prefix "" { policy = "read" }'
# No two runs on one cluster use the same name.
NUMBERS = itertools.count()


def encoded(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Server(rig.Holdfast):
    """A server that has Consul's port beside its own."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack, consul=True)
        self.consul_port, self.port = self.port, self.http_port


def cluster(stack: ExitStack, paths: list[str]) -> list[Server]:
    """Starts three servers with ACLs, gives each a management token, and writes a variable at each of `paths`."""
    servers = [Server(stack) for _ in range(3)]
    for server in servers:
        server.serve(rig.cluster_table([each.rpc_address for each in servers]) + "[acl]\nenabled = true\n")
    token = servers[0].await_answer("PUT", "/v1/acl/bootstrap")["SecretID"]
    for server, path in itertools.product(servers, paths):
        server.token = token
        server.await_answer("PUT", path, {"Items": {"value": "v" * 100}})
    return servers


class Catalog:
    """The calls to Consul's port of one server."""

    def __init__(self, server: Server) -> None:
        self.server, self.name = server, f"run{next(NUMBERS)}"
        self.call("PUT", "/v1/acl/policy", {"Name": self.name, "Rules": RULES})
        self.logins: list[str] = []

    def send(self, method: str, path: str, body: object, token: str) -> tuple[bytes, http.client.HTTPResponse]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.server.consul_port, timeout=600)) as conn:
            return self.server.send(conn, method, f"{path}?token={token}" if token else path, body)

    def call(self, method: str, path: str, body: object = None, token: str | None = None) -> Any:
        return json.loads(self.send(method, path, body, self.server.token if token is None else token)[0] or "null")

    def index(self) -> int:
        return int(self.send("GET", WATCHED, None, self.server.token)[1].headers["X-Consul-Index"])

    def put_instance(self, nth: int, version: str = "") -> None:
        node = {"Node": f"web{nth}", "Address": "192.0.2.1", "NodeMeta": {"version": version}}
        self.call("PUT", "/v1/catalog/register", node | {"Service": {"Service": "web", "Port": 80}})

    def fill(self, instances: int, tokens: int) -> list[dict[str, Any]]:
        """Registers each instance on a node of its own, and returns new tokens that may read them."""
        made: list[dict[str, Any]] = []
        rig.in_parallel(instances, lambda numbers: [self.put_instance(nth) for nth in numbers])
        rig.in_parallel(tokens, lambda numbers: made.extend([self.new_token() for _ in numbers]))
        return made

    def new_node(self) -> None:
        self.call("PUT", "/v1/catalog/register", {"Node": f"other{next(NUMBERS)}", "Address": "192.0.2.2"})

    def new_token(self) -> dict[str, Any]:
        return self.call("PUT", "/v1/acl/token", {"Policies": [{"Name": self.name}]})

    def allow_logins(self) -> str:
        """Creates an auth method, and returns a JWT that it accepts."""
        key = self.server.folder / "login-key.pem"
        rig.run("openssl", "genrsa", "-out", key, 2048)
        config = {"JWTValidationPubKeys": [rig.run("openssl", "rsa", "-in", key, "-pubout")]}
        self.call("PUT", "/v1/acl/auth-method", {"Name": self.name, "Type": "jwt", "Config": config})
        self.call("PUT", "/v1/acl/binding-rule", {"AuthMethod": self.name, "BindType": "service", "BindName": "job"})
        now = int(time.time())
        parts = [{"alg": "RS256", "typ": "JWT"}, {"sub": "job", "nbf": now, "exp": now + 3600}]
        text = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", key], input=text.encode())
        return f"{text}.{encoded(signature)}"

    def changes(self) -> dict[str, Callable[[], object]]:
        """Returns the unrelated changes by their names. Each logout ends one of the logins."""
        login = {"AuthMethod": self.name, "BearerToken": self.allow_logins()}
        return {
            "nodes": self.new_node,
            "tokens": self.new_token,
            "logins": lambda: self.logins.append(self.call("POST", "/v1/acl/login", login, "")["SecretID"]),
            "logouts": lambda: self.call("POST", "/v1/acl/logout", None, self.logins.pop()),
        }
