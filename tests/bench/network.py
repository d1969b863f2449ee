"""A LAN of network namespaces, and its faults.

The script and the servers share one namespace, the hub. Each machine has another, which a bridge joins to the hub.
Packets are dropped after they have left their sender, so that it does not notice.
"""

import ipaddress
import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import rig

HUB = "10.54.0.1"
# Runs a command in a new hub. All processes that the command starts end with it.
ISOLATE = ["unshare", "--net", "--pid", "--fork", "--kill-child=SIGTERM", "--mount-proc"]
ISOLATE += ["--map-root-user"] if os.getuid() else []
# The DSCP value of the packets that machines drop.
DOOMED = 3


def chain(hook: str, rule: str) -> str:
    return f"chain {hook} {{ type filter hook {hook} priority 0; {rule}; }};"


class Machine:
    """A network namespace on the bridge. `enter` is the prefix of commands that run in it."""

    def __init__(self, stack: ExitStack, number: int) -> None:
        self.address, self.bridge_port = str(ipaddress.ip_address(HUB) + number), f"m{number}"
        holder = stack.enter_context(subprocess.Popen(["unshare", "--net", "sleep", "infinity"]))
        stack.callback(holder.kill)
        path = f"/proc/{holder.pid}/ns/net"
        rig.until("a new namespace", lambda: os.readlink(path) != os.readlink("/proc/self/ns/net"), pause=0.005)
        self.enter = ["nsenter", f"--net={path}"]
        rig.run(*f"ip link add name m{number} up master lan type veth peer name eth0 netns {holder.pid}".split())
        for words in (f"address add {self.address}/16 dev eth0", "link set eth0 up", "link set lo up"):
            rig.run(*self.enter, "ip", *words.split())
        rig.run(*self.enter, "nft", f"table ip fault {{ {chain('input', f'ip dscp {DOOMED} drop')} }}")

    def connections(self) -> list[str]:
        """Returns the connections to the hub, each as "own port . server's port"."""
        lines = rig.run(*self.enter, "ss", "-Htn", "state", "established", "dst", HUB).splitlines()
        return [" . ".join(end.rpartition(":")[2] for end in line.split()[2:4]) for line in lines]


class Lan:
    """The bridge of the hub."""

    def __init__(self, stack: ExitStack) -> None:
        if os.getpid() != 1 or rig.run("ip", "-o", "address"):
            raise rig.Failed("a case must run in namespaces of its own")
        self.stack, self.count = stack, 0
        # Without an address of its own, a bridge changes it as ports are added.
        bridge = "link add name lan address 02:00:00:00:00:01 up type bridge"
        for words in ("link set lo up", bridge, f"address add {HUB}/16 dev lan"):
            rig.run("ip", *words.split())

    def new_machine(self) -> Machine:
        self.count += 1
        return Machine(self.stack, self.count)


@contextmanager
def dropping(machines: Sequence[Machine], sent: str = "", received: str = "") -> Iterator[None]:
    """Drops the packets from these machines to the hub, and those to the machines, that match nft's expressions."""
    sources = ", ".join(machine.address for machine in machines)
    # One change at the hub starts the fault for all machines at once. The hub marks the packets that they must drop.
    inward = chain("input", f"ip saddr {{ {sources} }} {sent} counter drop")
    outward = chain("output", f"ip daddr {{ {sources} }} {received} ip dscp set {DOOMED}")
    rig.run("nft", f"table ip fault {{ {inward} {outward} }}")
    yield
    table = rig.run("nft", "list table ip fault")
    rig.run("nft", "delete table ip fault")
    if "packets 0 " in table:
        raise rig.Failed("the fault has dropped no packet")


@contextmanager
def unplugged(machine: Machine) -> Iterator[None]:
    """Drops the packets of a machine at the bridge, also those to and from other machines."""
    rig.run("bridge", "link", "set", "dev", machine.bridge_port, "state", "disabled")
    yield
    rig.run("bridge", "link", "set", "dev", machine.bridge_port, "state", "forwarding")
