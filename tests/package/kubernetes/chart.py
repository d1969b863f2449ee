"""Types the commands of holdfast-kubernetes.7.md, and checks what packaging/helm makes of them."""

import base64
import http.client
import json
import re
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from node import ADDRESS, TAGGED, WORK, apply, dig, get, kubectl, set_stub, thing, write
from rig import Failure, attempt, eventually, expect, run, same, step

GUIDE = Path("man/holdfast-kubernetes.7.md")
SERVER = "server.dc1.consul"


def commands(section: str) -> list[str]:
    """Returns the commands that a section of the guide prints."""
    text = GUIDE.read_text().split(f"\n## {section}\n")[1].split("\n## ")[0]
    blocks = "".join(re.findall(r"```console(\n.*?)\n```", text, re.DOTALL))
    return [command.replace("backup.snap", f"{WORK}/backup.snap") for command in blocks.split("\n$ ")[1:]]


def shell(command: str) -> str:
    done = subprocess.run(["bash", "-eo", "pipefail", "-c", command], capture_output=True, text=True, timeout=360)
    expect(done.returncode == 0, f"{command} ended with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout.strip()


def upgrade(values: str) -> None:
    shell(f"helm upgrade holdfast packaging/helm --reuse-values --wait --set '{values}'")


def secret(name: str, key: str) -> str:
    return base64.b64decode(get("secret", name)["data"][key]).decode()


def address_of(pod: str) -> str:
    return get("pod", pod)["status"]["podIP"]


class Api:
    """Consul's API behind one of the chart's Services."""

    def __init__(self, service: str = "holdfast") -> None:
        self.name, self.address = f"{service}.default.svc", get("service", service)["spec"]["clusterIP"]
        self.tls = ssl.create_default_context(cadata=secret("holdfast-server-tls", "ca.crt"))
        self.admin = secret("holdfast-tokens", "admin")

    def request(self, path: str, body: object = None, token: str | None = None, method: str = "") -> tuple[int, str]:
        connection = http.client.HTTPConnection(self.name)
        plain = socket.create_connection((self.address, 8501), timeout=10)
        connection.sock = self.tls.wrap_socket(plain, server_hostname=self.name)
        try:
            headers = {"X-Consul-Token": self.admin if token is None else token}
            method, data = method or ("GET" if body is None else "PUT"), None if body is None else json.dumps(body)
            connection.request(method, f"/v1/{path}", data, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def call(self, path: str, body: object = None, token: str | None = None, method: str = "") -> Any:
        status, text = self.request(path, body, token, method)
        expect(status == 200, f"/v1/{path}: {status} {text}")
        return json.loads(text) if text else None

    def voters(self) -> dict[str, str]:
        return {one["Node"]: one["ID"] for one in self.call("operator/raft/configuration")["Servers"] if one["Voter"]}


def has_voters(count: int) -> None:
    same([f"holdfast-{nth}" for nth in range(count)], sorted(Api().voters()))


@contextmanager
def writes_go_on() -> Iterator[None]:
    """Writes through the Service meanwhile. No write may fail, and there must always be three voters."""
    api, is_over, faults, times = Api(), threading.Event(), [], []

    def write_all() -> None:
        while not is_over.wait(0.1):
            began = time.monotonic()
            try:
                api.call("kv/counter", len(times))
                times.append(time.monotonic() - began)
                expect(len(api.voters()) >= 3, "fewer than three voters")
            except (Failure, OSError, http.client.HTTPException) as error:
                faults.append(repr(error))

    writer = threading.Thread(target=write_all)
    writer.start()
    try:
        yield
    finally:
        is_over.set()
        writer.join()
    print(f"     {len(times)} writes, the slowest in {max(times, default=0):.2f} s")
    same([], faults)
    expect(times, "nothing was written")


def install() -> None:
    kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    *_, status = map(shell, commands("Install"))
    expect("holdfast-2" in status, status)
    has_voters(3)
    api = Api()
    api.call("kv/kept", "first")
    same(403, api.request("kv/kept", token="")[0])
    said = shell("kubectl exec holdfast-0 -- sh -c 'id -u; touch /run/consul/x 2>&1 || true'")
    expect(said.startswith("100\n") and "Read-only" in said, said)


def notes_and_dns() -> None:
    notes, api = shell("helm get notes holdfast"), Api()
    _, token, ca, recovery_key, address = map(shell, re.findall(r"^ +(kubectl .*)", notes, re.MULTILINE))
    same((api.admin, True, True), (token, "BEGIN CERTIFICATE" in ca, len(recovery_key) > 30))
    set_stub(re.findall(r"consul:53 {.*?}", notes, re.DOTALL)[0].replace("ADDRESS", address))
    api.call("catalog/register", {"Node": "db", "Address": "10.0.0.9", "Service": {"Service": "db", "Port": 1}})
    eventually(lambda: same(["10.0.0.9"], dig("db.service.consul")))
    of_dns = secret("holdfast-tokens", "dns")
    tries = [api.request("kv/kept", token=of_dns), api.request("agent/service/register", {"Name": "db"}, of_dns)]
    same([403, 403], [status for status, _ in tries])


def strangers() -> None:
    address, tls = address_of("holdfast-0"), Api().tls
    for first_byte in [b"\x01", b"\x02", b"\x04", b"\xe1"]:
        with socket.create_connection((address, 8300), timeout=3) as plain:
            plain.sendall(first_byte)
            try:
                peer = tls.wrap_socket(plain, server_hostname=SERVER) if first_byte == b"\x04" else plain
                same(b"", peer.recv(1))
            except (ssl.SSLError, ConnectionResetError):
                pass
    log = kubectl("logs", "holdfast-0")
    for words in ["non-TLS connection", "the client needs a certificate", "auto_encrypt.allow_tls"]:
        expect(words in log, f"the log lacks {words!r}")


def login() -> None:
    for command in commands("Let pods log in"):
        shell(command)
    api = Api()
    for namespace in ["shop", "other"]:
        apply(thing("Namespace", namespace))
        apply(thing("ServiceAccount", "web"), namespace=namespace)
    apply(thing("ConfigMap", "ca", data={"ca.crt": secret("holdfast-server-tls", "ca.crt")}), namespace="shop")
    sources = [{"serviceAccountToken": {"audience": "holdfast", "path": "jwt"}}, {"configMap": {"name": "ca"}}]
    script = """export CONSUL_HTTP_ADDR=https://holdfast.default.svc:8501 CONSUL_CACERT=/in/ca.crt
        consul login -method pods -bearer-token-file /in/jwt -token-sink-file /tmp/token && cat /tmp/token"""
    mounts = [{"name": "in", "mountPath": "/in"}]
    apply(thing("Pod", "web", spec={
        "serviceAccountName": "web", "restartPolicy": "Never",
        "volumes": [{"name": "in", "projected": {"sources": sources}}],
        "containers": [{"name": "web", "image": TAGGED, "command": ["sh", "-c", script], "volumeMounts": mounts}],
    }), namespace="shop")  # fmt: skip
    kubectl("wait", "-n", "shop", "--for=jsonpath={.status.phase}=Succeeded", "pod/web", "--timeout=60s")
    token = api.call("acl/token/self", token=kubectl("logs", "-n", "shop", "web").split()[-1])
    same(["web"], [one["ServiceName"] for one in token["ServiceIdentities"]])

    def status(namespace: str, method: str = "pods") -> int:
        jwt = kubectl("create", "token", "-n", namespace, "web", "--audience=holdfast")
        return api.request("acl/login", {"AuthMethod": method, "BearerToken": jwt}, "", "POST")[0]

    config = {"OIDCDiscoveryURL": "https://kubernetes.default.svc.cluster.local", "BoundAudiences": ["holdfast"]}
    api.call("acl/auth-method", {"Name": "found", "Type": "jwt", "Config": config})
    api.call("acl/binding-rule", {"AuthMethod": "found", "BindType": "service", "BindName": "any"})
    same([403, 200], [status("other"), status("other", "found")])


def rolling_update() -> None:
    def secrets() -> list[object]:
        return [get("secret", f"holdfast-{name}")["data"] for name in ["tokens", "ca", "server-tls"]]

    before, voters, address = secrets(), Api().voters(), address_of("holdfast-0")
    with writes_go_on():
        upgrade("backup.every=10s,agent.enabled=true")
        kubectl("rollout", "status", "statefulset/holdfast")
    same((before, voters), (secrets(), Api().voters()))
    expect(address_of("holdfast-0") != address, "no pod was replaced")


def agents() -> None:
    agent = Api("holdfast-agent")
    agent.call("agent/service/register", {"Name": "cache", "Address": "10.0.0.8", "Port": 1})
    eventually(lambda: same(["10.0.0.8"], dig("cache.service.consul")))
    same(403, agent.request("agent/service/register", {"Name": "cache"}, "")[0])


def renewal() -> None:
    def shown(pod: str) -> str:
        return ssl.get_server_certificate((address_of(pod), 8501), timeout=5)

    def has_condition(is_wanted: bool) -> None:
        said = attempt("kubectl", "exec", "holdfast-0", "--", "holdfast", "server", "health").stdout.decode()
        expect("holdfast-0" in said and ("expires soon" in said) == is_wanted, said)

    # A certificate of the chart's CA that was made a year ago.
    ca, key = (write(name, secret("holdfast-ca", f"tls.{name}")) for name in ["crt", "key"])
    own = write("own.key", secret("holdfast-server-tls", "tls.key"))
    request = run("openssl", "x509", "-x509toreq", "-copy_extensions", "copy", "-ext", "subjectAltName", "-key", own,
                  stdin=secret("holdfast-server-tls", "tls.crt").encode())  # fmt: skip
    config = write("ca.cnf", f"""[ca]\ndefault_ca = own\n[own]\ndatabase = {write("index", "")}\npolicy = any
        new_certs_dir = {WORK}\nrand_serial = yes\ndefault_md = sha256\ncopy_extensions = copy
        [any]\ncommonName = supplied""")  # fmt: skip
    begin = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() - 360 * 86400))
    aged = run("openssl", "ca", "-batch", "-notext", "-config", config, "-cert", ca, "-keyfile", key,
               "-startdate", begin, "-days", "5", "-in", write("request", request))  # fmt: skip
    stored = get("secret", "holdfast-server-tls")
    data = {**stored["data"], "tls.crt": base64.b64encode(aged.encode()).decode()}
    metadata = {"name": "holdfast-server-tls", **{key: stored["metadata"][key] for key in ["annotations", "labels"]}}
    replaced = json.dumps({**thing("Secret", "", data=data), "metadata": metadata}).encode()
    kubectl("apply", "--server-side", "--field-manager=helm", "-f", "-", stdin=replaced)
    eventually(lambda: has_condition(True), 90)

    pods = [pod["metadata"]["name"] for pod in get("pods", "-l", "app.kubernetes.io/name=holdfast")["items"]]
    before = list(map(shown, pods))
    with writes_go_on():
        shell(*commands("Renew the certificates"))
        eventually(lambda: expect(all(shown(pod) not in before for pod in pods), "an old certificate"), 90)
        eventually(lambda: has_condition(False))
    same({0}, {get("pod", pod)["status"]["containerStatuses"][0]["restartCount"] for pod in pods})


def scaling() -> None:
    up, down = commands("Upgrade and scale")
    with writes_go_on():
        shell(up)
        has_voters(5)
        shell(down)
        eventually(lambda: has_voters(3), 60)
    eventually(lambda: kubectl("exec", "holdfast-0", "--", "holdfast", "server", "health"))


def lost_volume() -> None:
    former = Api().voters()["holdfast-1"]
    with writes_go_on():
        for command in commands("Replace a lost volume"):
            shell(command)
        eventually(lambda: kubectl("wait", "--for=condition=Ready", "pod/holdfast-1"), 120)
        expect(Api().voters()["holdfast-1"] != former, "the pod is ready before it votes")
    has_voters(3)


def all_pods() -> None:
    kubectl("delete", "pods", "--all", "--grace-period=1")
    eventually(lambda: kubectl("wait", "--for=condition=Ready", *(f"pod/holdfast-{nth}" for nth in range(3))), 120)
    eventually(lambda: same("first", Api().call("kv/kept?raw")))
    eventually(agents)
    has_voters(3)


def restore() -> None:
    save, load = commands("Restore a backup")
    shell(save)
    shell("helm uninstall holdfast --wait --cascade=foreground && kubectl delete pvc --all")
    shell(commands("Install")[0])
    same(404, Api().request("kv/kept")[0])
    shell(load)
    same("first", Api().call("kv/kept?raw"))
    address = get("service", "holdfast-dns")["spec"]["clusterIP"]
    eventually(lambda: same("10.0.0.9", run("dig", "+short", "-b", ADDRESS, f"@{address}", "db.service.consul")))


def own_secrets() -> None:
    upgrade("tokensSecret=holdfast-tokens,tls.serverSecret=holdfast-server-tls")
    expect("kind: Secret" not in shell("helm get manifest holdfast"), "the chart still makes a Secret")
    same("first", Api().call("kv/kept?raw"))
    shell("helm uninstall holdfast --wait")


def check_chart() -> None:
    if not step("the chart installs under the restricted standard for pods", install):
        return
    step("the commands of the notes work, and DNS only looks up", notes_and_dns)
    step("a stranger without a certificate is refused", strangers)
    step("a pod logs in with its service account", login)
    step("a rolling update keeps the secrets and three voters", rolling_update)
    step("a service registers at the node's agent", agents)
    step("health warns of the expiry, and one command renews the certificates", renewal)
    step("five servers, and three again", scaling)
    step("a lost volume", lost_volume)
    step("all pods are replaced at once", all_pods)
    step("a scheduled backup restores a cluster that has lost all volumes", restore)
    step("the chart takes existing secrets", own_secrets)
