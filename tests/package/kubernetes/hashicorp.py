"""HashiCorp's chart with TLS. The image of its control plane is a stand-in, so the certificates are supplied."""

import os

from chart import shell
from node import STAND_IN, TAGGED, WORK, apply, get, kubectl, thing, write
from rig import eventually, expect, run, same, skip, step

NAMESPACE = "consul"
VALUES = {
    "global": {
        "name": "consul", "image": TAGGED, "imageK8S": STAND_IN,
        "tls": {"enabled": True, "caCert": {"secretName": "ca", "secretKey": "tls.crt"}},
    },
    "connectInject": {"enabled": False},
    # All servers run on the one node, and the test's build needs more CPU than a release.
    "server": {"replicas": 3, "affinity": "", "serverCert": {"secretName": "server"},
               "resources": {"limits": {"cpu": "1"}}},
    "client": {"resources": {"limits": {"cpu": "1"}}},
}  # fmt: skip


def inside(pod: str, *command: str) -> str:
    return kubectl("exec", "-n", NAMESPACE, pod, "-c", "consul", "--", *command)


def make_certificates() -> None:
    new = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    run(*new, "-subj", "/CN=CA", "-keyout", f"{WORK}/ca.key", "-out", f"{WORK}/ca.crt")
    run(*new, "-subj", "/CN=server.dc1.consul", "-keyout", f"{WORK}/server.key", "-out", f"{WORK}/server.crt",
        "-CA", f"{WORK}/ca.crt", "-CAkey", f"{WORK}/ca.key", "-addext", "basicConstraints=CA:FALSE",
        "-addext", "subjectAltName=DNS:server.dc1.consul,DNS:localhost,IP:127.0.0.1")  # fmt: skip
    for name in ["ca", "server"]:
        files = [f"--cert={WORK}/{name}.crt", f"--key={WORK}/{name}.key"]
        kubectl("create", "-n", NAMESPACE, "secret", "tls", name, *files)


def helm(more: str = "") -> None:
    values = write("values.json", VALUES)
    shell(f'helm upgrade --install -n {NAMESPACE} consul "$CONSUL_CHART" --values {values} --wait {more}')


def has_three_voters() -> None:
    same(3, inside("consul-server-0", "consul", "operator", "raft", "list-peers").count("true"))


def servers() -> None:
    apply(thing("Namespace", NAMESPACE))
    make_certificates()
    helm()
    inside("consul-server-0", "consul", "kv", "put", "kept", "first")
    eventually(has_three_voters)
    expect("consul-server-2" in inside("consul-server-0", "holdfast", "status"), "no status")


def clients() -> None:
    helm("--set client.enabled=true,global.tls.enableAutoEncrypt=true")
    kubectl("rollout", "status", "-n", NAMESPACE, "statefulset/consul-server")
    (client,) = (pod["metadata"]["name"] for pod in get("-n", NAMESPACE, "pods", "-l", "component=client")["items"])
    eventually(lambda: same("first", inside(client, "consul", "kv", "get", "kept")))
    inside(client, "consul", "services", "register", "-name=web", "-port=80")
    eventually(lambda: expect("web" in inside("consul-server-0", "consul", "catalog", "services"), "no service"))
    eventually(has_three_voters, 60)
    shell(f"helm uninstall -n {NAMESPACE} consul --wait")


def check_hashicorp() -> None:
    if not os.environ.get("CONSUL_CHART"):
        skip("missing: CONSUL_CHART: HASHICORP'S CHART WAS NOT INSTALLED")
    elif step("HashiCorp's chart with TLS, for servers alone", servers):
        step("HashiCorp's chart with clients and auto_encrypt", clients)
