"""Checks the image itself: users, the init process, variables, mounts and holdfast's own commands."""

import json
import re
import tempfile
from collections.abc import Callable
from pathlib import Path

from rig import (
    IMAGE,
    SUBNET,
    api,
    attempt,
    cleaned_up,
    eventually,
    expect,
    has_leader,
    podman,
    request,
    same,
    step,
    stop,
)

HOST = f"{SUBNET}.5"
ALERTS = Path(__file__).resolve().parents[3] / "packaging/prometheus/alerts.yml"
SERVER = ["agent", "-server", "-bootstrap", "-client=0.0.0.0"]
ON_BRIDGE = ["--network=test", f"--ip={HOST}"]


def start(*arguments: str) -> None:
    """Starts the container "one", and waits for its leader."""
    podman("run", "--detach", "--replace", "--name=one", *ON_BRIDGE, *arguments)
    eventually(lambda: has_leader(HOST))


def shell(script: str) -> str:
    return podman("exec", "one", "sh", "-ec", script)


def processes() -> list[tuple[str, int]]:
    """Returns the name and the user of each process of the container, the first one first."""
    lines = shell(r"for p in /proc/[0-9]*; do [ $p = /proc/$$ ] || echo $(cat $p/comm) $(stat -c %u $p); done")
    return [(line.split()[0], int(line.split()[1])) for line in lines.splitlines() if line]


def runs_as(user: int) -> None:
    same([("dumb-init", user), ("holdfastd", user)], processes())


def reaps_orphans() -> None:
    orphan = shell("sleep 0.2 >/dev/null 2>&1 & echo $!")
    eventually(lambda: shell(f"test ! -e /proc/{orphan}"))


def default_command(_: Path) -> None:
    start(IMAGE)
    runs_as(100)
    same("100:1000", shell("echo $(id -u consul):$(id -g consul)"))
    reaps_orphans()
    shell("test ! -e /etc/machine-id; wget -qO- http://localhost:8500/v1/status/leader")
    shell("curl -fsS 'http://[::1]:8500/v1/status/leader'")
    shell("nslookup consul.service.consul '[::1]:8600' | grep 127.0.0.1")
    shell("holdfast status; holdfast server health")
    # A profile wins over the container's agent.
    shell("! HOLDFAST_PROFILE=/absent holdfast status")
    stop("one")


def replaced_entry_point(_: Path) -> None:
    start("--entrypoint=consul", IMAGE, "agent", "-dev", "-client=0.0.0.0")
    runs_as(0)
    reaps_orphans()
    stop("one")


def data_of_root(folder: Path) -> None:
    """A shell keeps root, as in Consul's image. The next container takes its files over."""
    mount = f"--volume={folder}:/data"
    start(mount, IMAGE, "sh", "-c", f"exec consul {' '.join(SERVER)} -node=a -data-dir=/data")
    runs_as(0)
    eventually(lambda: api(HOST, "kv/key", "PUT", b"1"))
    podman("kill", "one")
    start(mount, IMAGE, "consul", *SERVER, "-node=a", "-data-dir", "/data")
    runs_as(100)
    eventually(lambda: same(1, api(HOST, "kv/key?raw")))


def restart_after_kill(_: Path) -> None:
    start(IMAGE, *SERVER)
    podman("kill", "one")
    podman("wait", "one")
    podman("start", "one")
    eventually(lambda: shell("holdfast server health"))


def other_user(_: Path) -> None:
    local = "--env=CONSUL_LOCAL_CONFIG=" + json.dumps({"datacenter": "local"})
    start("--user=4321:4321", "--cap-drop=all", local, IMAGE, *SERVER)
    runs_as(4321)
    same("local", api(HOST, "agent/self")["Config"]["Datacenter"])
    shell("holdfast status")
    stop("one")


def read_only(folder: Path) -> None:
    folder.chmod(0o755)
    (folder / "node.hcl").write_text('node_name = "named"\n')
    local = "--env=CONSUL_LOCAL_CONFIG=" + json.dumps({"datacenter": "local"})
    start("--read-only", "--read-only-tmpfs=false", f"--volume={folder}:/consul/config:ro", local, IMAGE)
    config = api(HOST, "agent/self")["Config"]
    same(("named", "local"), (config["NodeName"], config["Datacenter"]))
    eventually(lambda: shell("consul kv put key value"))
    shell("holdfast status")


def variables(_: Path) -> None:
    local = json.dumps({"datacenter": "local", "ports": {"dns": 53}})
    names = ["BIND_INTERFACE=eth0", "CLIENT_INTERFACE=eth0", f"LOCAL_CONFIG={local}", "ALLOW_PRIVILEGED_PORTS="]
    start(*(f"--env=CONSUL_{name}" for name in names), IMAGE, "agent", "-server", "-bootstrap")
    same(f"{HOST}:8300", api(HOST, "status/leader"))
    same("local", api(HOST, "agent/self")["Config"]["Datacenter"])
    shell(f"! consul members && CONSUL_HTTP_ADDR={HOST}:8500 consul info")
    done = attempt("podman", "run", "--network=none", "--env=CONSUL_BIND_INTERFACE=absent0", IMAGE, *SERVER)
    expect(done.returncode != 0 and b"absent0" in done.stderr, done)


def interfaces(_: Path) -> None:
    """The address of another interface comes first, whose name only begins like the wanted one."""
    add = "ip link add eth${n%:*} type veth && ip address add 10.9.${n#*:}.1/24 dev eth${n%:*}"
    links = f"for n in 1.100:1 1:2; do {add}; done"
    names = ["--env=CONSUL_BIND_INTERFACE=eth1", "--env=CONSUL_CLIENT_INTERFACE=lo", "--cap-add=NET_ADMIN"]
    script = f"{links}; ip link set eth1 up; exec docker-entrypoint.sh agent -server -bootstrap"
    podman("run", "--detach", "--name=one", "--network=none", *names, "--entrypoint=sh", IMAGE, "-ec", script)
    eventually(lambda: same('"10.9.2.1:8300"', shell("curl -fsS http://127.0.0.1:8500/v1/status/leader")))


def config_map(folder: Path) -> None:
    """The kubelet gives a ConfigMap this mode. Its check calls the programs that Consul's image has."""
    script = "ip address && ping -c 1 127.0.0.1 && nc 127.0.0.1 8500 </dev/null"
    script += " && nslookup consul.service.consul 127.0.0.1:8600"
    check = {"id": "tools", "name": "tools", "args": ["sh", "-c", script], "interval": "1s"}
    (folder / "check.json").write_text(json.dumps({"enable_local_script_checks": True, "check": check}))
    folder.chmod(0o2777)
    for access, status, output in (("ro", "passing", "consul.service.consul"), ("rw", "critical", "chmod o-w")):
        start(f"--volume={folder}:/consul/config:{access}", "--sysctl=net.ipv4.ping_group_range=0 65535", IMAGE)

        def has_result(status: str = status, output: str = output) -> None:
            result = api(HOST, "agent/checks")["tools"]
            expect(result["Status"] == status and (status == "passing" or output in result["Output"]), result)

        eventually(has_result)


def firing_alerts(folder: Path) -> set[str]:
    """Returns the shipped alerts that fire if the container's present metrics stay as they are for two hours."""
    _, text = request(f"{HOST}:8500", "/v1/agent/metrics?format=prometheus")
    series = []
    for line in ["up 1", *text.decode().splitlines()]:
        if not line.startswith("#"):
            name, value = line.rsplit(" ", 1)
            name, _, labels = name.rstrip("}").partition("{")
            series.append({"series": f'{name}{{job="holdfast",instance="one",{labels}}}', "values": f"{value}+0x120"})
    # The tool lists what it has got instead of the expected nothing.
    query = {"expr": 'ALERTS{alertstate="firing"}', "eval_time": "2h", "exp_samples": []}
    case = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    test = {"rule_files": [str(ALERTS)], "tests": [case]}
    (folder / "test.json").write_text(json.dumps(test))
    done = attempt("promtool", "test", "rules", str(folder / "test.json"))
    found = set(re.findall(r'alertname="(\w+)"', (done.stdout + done.stderr).decode()))
    expect(bool(found) == (done.returncode != 0), done)
    return found


def alerts(folder: Path) -> None:
    start("--tmpfs=/consul/data:size=400m,mode=1777", IMAGE, *SERVER)
    eventually(lambda: same(set(), firing_alerts(folder) - {"HoldfastDiskFills"}))
    shell("! head -c 400m /dev/zero >/consul/data/filler")
    wanted = {"HoldfastNoWrites", "HoldfastDiskShort", "HoldfastDiskFills"}
    eventually(lambda: same(wanted, firing_alerts(folder) & (wanted | {"HoldfastNoLeader"})))


def reload(folder: Path) -> None:
    start(f"--volume={folder}:/consul/config", IMAGE)
    (folder / "web.hcl").write_text('service { name = "web" }\n')
    podman("kill", "--signal=HUP", "one")
    eventually(lambda: same(["web"], list(api(HOST, "agent/services"))))


def beside_consul(folder: Path) -> None:
    raft = folder / "raft" / "raft.db"
    raft.parent.mkdir()
    raft.write_text("log")
    mount = f"--volume={folder}:/consul/data"
    done = attempt("podman", "run", "--rm", *ON_BRIDGE, mount, IMAGE, *SERVER)
    expect(done.returncode != 0 and b"consul kv export" in done.stderr, done)
    start(mount, IMAGE, *SERVER, "--set", "consul.start_empty=true")
    same(("log", 0), (raft.read_text(), raft.stat().st_uid))


def shared_network(_: Path) -> None:
    """Two containers share this namespace's network, and holdfast reaches the agent of its own."""
    for number in (1, 2):
        ports = f"ports {{ http = 850{number}, dns = 860{number}, server = 831{number} }}"
        podman("run", "--detach", f"--name=host{number}", "--network=host", IMAGE, "agent", "-dev", f"-hcl={ports}")
    for number in (1, 2):
        said = eventually(lambda number=number: podman("exec", f"host{number}", "holdfast", "status"))
        expect(f"127.0.0.1:831{number}" in said, said)


def own_commands(folder: Path) -> None:
    mount = f"--volume={folder}:/srv/server"
    podman("run", "--rm", *ON_BRIDGE, mount, IMAGE, "holdfast", "init", "--dir", "/srv/server")
    same(100, (folder / "holdfastd.toml").stat().st_uid)
    podman("run", "--rm", *ON_BRIDGE, mount, IMAGE, "holdfastd", "-t", "-c", "/srv/server/holdfastd.toml")
    said = podman("run", "--rm", "--network=none", IMAGE, "version")
    expect("holdfast, not Consul" in said, said)


CHECKS: dict[str, Callable[[Path], None]] = {
    "the default command runs as user 100, reaps orphans and answers holdfast": default_command,
    "consul as the entry point reaps orphans and stops": replaced_entry_point,
    "data that root has written is taken over": data_of_root,
    "a killed container starts again": restart_after_kill,
    "another user": other_user,
    "a read-only root and configuration": read_only,
    "Consul's variables": variables,
    "the variables name exactly one interface": interfaces,
    "a check from a ConfigMap runs the programs of Consul's image": config_map,
    "the shipped alerts fit a server's metrics": alerts,
    "SIGHUP reloads": reload,
    "no start with empty keys beside Consul's Raft data": beside_consul,
    "containers on the host's network": shared_network,
    "holdfast's own commands": own_commands,
}


def check_image() -> None:
    for name, check in CHECKS.items():
        with tempfile.TemporaryDirectory() as folder, cleaned_up():
            step(f"image: {name}", lambda check=check, folder=folder: check(Path(folder)))
