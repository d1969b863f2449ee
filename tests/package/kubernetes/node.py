"""A Kubernetes of one node: its control plane, kubelet, containerd, kube-proxy and CoreDNS. It knows no cloud."""

import hashlib
import io
import json
import os
import secrets
import subprocess
import tarfile
from pathlib import Path
from typing import Any

from rig import IMAGE, attempt, eventually, expect, run

WORK = Path(os.environ["WORK"])
# The bridge of the pods. Each address here exists only in the test's namespace.
ADDRESS = "10.244.0.1"
SERVICES = "10.96.0.0/16"
KUBECONFIG = str(WORK / "kubeconfig")
SOCKET = "/run/containerd/containerd.sock"
TAGGED = f"{IMAGE}:test"
# The same image with a consul-k8s-control-plane that does nothing.
STAND_IN = f"{IMAGE}:control-plane"
VOLUMES = 40


def write(name: str, contents: Any) -> str:
    path = WORK / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(contents if isinstance(contents, str) else json.dumps(contents))
    return str(path)


def spawn(*command: str) -> None:
    with (WORK / f"{command[0]}.log").open("a") as log:
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def kubectl(*arguments: str, stdin: bytes = b"") -> str:
    return run("kubectl", *arguments, stdin=stdin)


def get(*arguments: str) -> Any:
    return json.loads(kubectl("get", "--output=json", *arguments))


def apply(*objects: dict[str, Any], namespace: str = "default") -> None:
    all_objects = {"apiVersion": "v1", "kind": "List", "items": objects}
    kubectl("apply", "-n", namespace, "-f", "-", stdin=json.dumps(all_objects).encode())


def thing(kind: str, name: str, version: str = "v1", **fields: Any) -> dict[str, Any]:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def start_control_plane() -> None:
    token, certificates, key = secrets.token_hex(), WORK / "pki", str(WORK / "accounts.key")
    run("openssl", "genrsa", "-out", key, "2048")
    spawn(
        "etcd", f"--data-dir={WORK}/etcd", "--listen-peer-urls=http://127.0.0.1:2380",
        "--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379",
    )  # fmt: skip
    spawn(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--cert-dir={certificates}",
        f"--bind-address={ADDRESS}", f"--advertise-address={ADDRESS}", f"--service-cluster-ip-range={SERVICES}",
        "--authorization-mode=RBAC", f"--token-auth-file={write('tokens', f'{token},admin,admin,system:masters')}",
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
        f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
        "--kubelet-preferred-address-types=InternalIP",
    )  # fmt: skip
    cluster = {"server": f"https://{ADDRESS}:6443", "certificate-authority": f"{certificates}/apiserver.crt"}
    write("kubeconfig", {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}], "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    })  # fmt: skip
    eventually(lambda: kubectl("get", "--raw=/readyz"), 120)
    alone = [f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0"]
    spawn("kube-scheduler", *alone)
    spawn(
        "kube-controller-manager", *alone, f"--service-account-private-key-file={key}",
        f"--root-ca-file={certificates}/apiserver.crt", f"--flex-volume-plugin-dir={WORK}/plugins",
    )  # fmt: skip


def import_images(archive: Path) -> None:
    """Imports the image, and two that derive from it."""
    layout = WORK / "image"
    with tarfile.open(archive) as tar:
        tar.extractall(layout, filter="data")

    def load(reference: dict[str, Any]) -> Any:
        return json.loads((layout / "blobs" / reference["digest"].replace(":", "/")).read_bytes())

    def store(kind: str, data: bytes) -> dict[str, Any]:
        digest = hashlib.sha256(data).hexdigest()
        (layout / "blobs/sha256" / digest).write_bytes(data)
        return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(data)}

    index = json.loads((layout / "index.json").read_text())
    (original,) = index["manifests"]
    link, packed = tarfile.TarInfo("usr/local/bin/consul-k8s-control-plane"), io.BytesIO()
    link.type, link.linkname = tarfile.SYMTYPE, "/bin/true"
    with tarfile.open(fileobj=packed, mode="w") as tar:
        tar.addfile(link)
    manifest, layer = load(original), store("layer.v1.tar", packed.getvalue())
    config = load(manifest["config"])
    config["config"] = {"Env": config["config"]["Env"], "Entrypoint": ["dumb-init", "sleep", "infinity"]}
    config["rootfs"]["diff_ids"].append(layer["digest"])
    manifest["layers"].append(layer)
    manifest["config"] = store("config.v1+json", json.dumps(config).encode())
    derived = store("manifest.v1+json", json.dumps(manifest).encode())
    named = [(original, TAGGED), (derived, STAND_IN), (derived, f"{IMAGE}:pause")]
    index["manifests"] = [{**one, "annotations": {"io.containerd.image.name": name}} for one, name in named]
    (layout / "index.json").write_text(json.dumps(index))
    run("tar", "-C", str(layout), "-cf", f"{layout}.tar", "oci-layout", "index.json", "blobs")
    eventually(lambda: run("ctr", "--address", SOCKET, "--namespace", "k8s.io", "images", "import", f"{layout}.tar"))


def start_kubelet(archive: Path) -> None:
    ipam = {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
    bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True, "ipam": ipam}
    ports = {"type": "portmap", "capabilities": {"portMappings": True}}
    write("cni/pods.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge, ports]})
    spawn("containerd", "--config", write("containerd.toml", f"""
        version = 2
        root = "{WORK}/containerd"
        disabled_plugins = ["io.containerd.internal.v1.opt"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{IMAGE}:pause"
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{WORK}/cni" }}
    """))  # fmt: skip
    import_images(archive)
    config = write("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "address": ADDRESS, "containerRuntimeEndpoint": f"unix://{SOCKET}", "volumePluginDir": f"{WORK}/plugins",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [ADDRESS], "clusterDomain": "cluster.local", "resolvConf": "",
        "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "failSwapOn": False, "failCgroupV1": False,
        "protectKernelDefaults": True, "oomScoreAdj": 0, "syncFrequency": "5s",
        "evictionHard": {"memory.available": "1Mi"}, "imageGCHighThresholdPercent": 100,
    })  # fmt: skip
    spawn(
        "kubelet", f"--config={config}", f"--kubeconfig={KUBECONFIG}", f"--node-ip={ADDRESS}",
        f"--root-dir={WORK}/kubelet", f"--cert-dir={WORK}/kubelet-pki",
    )  # fmt: skip
    spawn(
        "kube-proxy", f"--kubeconfig={KUBECONFIG}", "--proxy-mode=iptables", "--cluster-cidr=10.244.0.0/24",
        "--conntrack-max-per-core=0", "--oom-score-adj=0", "--iptables-min-sync-period=0s",
    )  # fmt: skip


def set_stub(stub: str) -> None:
    """Gives CoreDNS this further zone. It forwards no other name."""
    zone = f"cluster.local in-addr.arpa {{\n kubernetes {{\n kubeconfig {KUBECONFIG}\n }}\n}}"
    write("Corefile", f"{zone}\n. {{\n reload 2s 1s\n template ANY ANY {{\n rcode NXDOMAIN\n }}\n}}\n{stub}\n")


def add_volumes() -> None:
    storage = thing(
        "StorageClass", "local", "storage.k8s.io/v1",
        provisioner="kubernetes.io/no-provisioner", volumeBindingMode="WaitForFirstConsumer",
    )  # fmt: skip
    storage["metadata"]["annotations"] = {"storageclass.kubernetes.io/is-default-class": "true"}
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}

    def volume(nth: int) -> dict[str, Any]:
        path = WORK / f"volumes/{nth}"
        path.mkdir(parents=True)
        return thing("PersistentVolume", f"local-{nth}", spec={
            "capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "local": {"path": str(path)}, "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
        })  # fmt: skip

    apply(storage, *map(volume, range(VOLUMES)))


def start(archive: Path) -> None:
    os.environ.update(KUBECONFIG=KUBECONFIG, HOME=str(WORK), IMAGE=TAGGED)
    for name in [name for name in os.environ if name.lower().endswith("_proxy") or name.startswith("XDG_")]:
        del os.environ[name]
    run("ip", "-batch", "-", stdin=f"""
        link set lo up
        link add pods address 02:00:00:00:00:01 type bridge
        address add {ADDRESS}/24 dev pods
        link set pods up
        route add {SERVICES} dev pods
    """.encode())  # fmt: skip
    start_control_plane()
    start_kubelet(archive)
    set_stub("")
    spawn("coredns", "-conf", str(WORK / "Corefile"))
    add_volumes()
    eventually(lambda: kubectl("wait", "--for=condition=Ready", "node/node"), 120)
    eventually(lambda: expect(dig("kubernetes.default.svc.cluster.local"), "CoreDNS does not answer"))


def dig(name: str) -> list[str]:
    return run("dig", "+short", "+time=2", "+tries=1", f"@{ADDRESS}", name).split()


def show_logs() -> None:
    for log in sorted(WORK.glob("*.log")):
        print(f"     -- {log.name}", *log.read_text().splitlines()[-8:], sep="\n     ")


def show_pods() -> None:
    print(kubectl("get", "pods", "--all-namespaces"))
    print(kubectl("get", "events", "--all-namespaces", "--field-selector=type=Warning"))
    for pod in get("pods", "--all-namespaces")["items"]:
        name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
        log = attempt("kubectl", "logs", "-n", namespace, name, "--tail=25").stdout.decode()
        print(f"     -- {name}", *log.splitlines(), sep="\n     ")
