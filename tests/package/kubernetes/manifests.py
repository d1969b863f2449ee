"""A StatefulSet that was written for Consul: it finds its pods with provider=k8s, and is called by its short name."""

from typing import Any

from node import TAGGED, apply, get, kubectl, thing
from rig import api, eventually, expect, request, same, step

NAMESPACE = "infra"
JOIN = f'-retry-join=provider=k8s namespace={NAMESPACE} label_selector="role=server"'


def pod(role: str, *flags: str) -> dict[str, Any]:
    probe = {"httpGet": {"path": "/readyz", "port": 8500}, "periodSeconds": 1}
    container = {"name": "consul", "image": TAGGED, "args": ["agent", "-client=0.0.0.0", JOIN, *flags]}
    return {"metadata": {"name": role, "labels": {"role": role}}, "spec": {
        "containers": [{**container, "readinessProbe": probe}],
    }}  # fmt: skip


def address(name: str) -> str:
    return get("-n", NAMESPACE, "pod", name)["status"]["podIP"]


def join() -> None:
    apply(thing("Namespace", NAMESPACE))
    eventually(lambda: get("-n", NAMESPACE, "serviceaccount", "default"))
    servers = thing("StatefulSet", "consul", "apps/v1", spec={
        "replicas": 3, "serviceName": "consul-server", "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"role": "server"}}, "template": pod("server", "-server", "-bootstrap-expect=3"),
    })  # fmt: skip
    apply(servers, {**thing("Pod", ""), **pod("client")}, namespace=NAMESPACE)
    for name in ["consul-0", "client"]:
        eventually(lambda name=name: expect("verb list" in kubectl("logs", "-n", NAMESPACE, name), "no advice"), 60)
    kubectl("create", "-n", NAMESPACE, "role", "list", "--verb=list", "--resource=pods")
    kubectl("create", "-n", NAMESPACE, "rolebinding", "list", "--role=list", f"--serviceaccount={NAMESPACE}:default")
    kubectl("wait", "-n", NAMESPACE, "--for=condition=Ready", "pods", "--all", "--timeout=90s")
    eventually(lambda: same(4, len(api(address("client"), "catalog/nodes"))))


def host_names() -> None:
    def status(host: str) -> int:
        return request(f"{address('consul-0')}:8500", "/v1/catalog/nodes", headers={"Host": host})[0]

    same([200, 403, 403], list(map(status, ["consul-server.infra:8500", "other.infra", "consul-server.dev"])))
    kubectl("delete", "namespace", NAMESPACE)


def check_manifests() -> None:
    if step("pods find each other with provider=k8s, once they may list pods", join):
        step("only the pod's own SERVICE.NAMESPACE is a host name", host_names)
