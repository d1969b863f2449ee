"""A process of simulated node agents, which the benchmark unlisting starts.

Like a real agent, each one registers, publishes an instance, sends heartbeats, watches the tables of two servers, keeps
a node session, greets a new leader, and pings on the schedule of src/agent/ping_schedule.rs. Every
connection is its own, with mutual TLS and yamux. These things differ:

- It stays connected to all three servers. A real agent dials the third when it needs it.
- The agents dial at a limited rate, since their handshakes share the servers' cores. Real ones dial all at once.
- It neither probes a silent server nor replaces a silent connection.
- The agents share an address and a certificate, do not verify the servers, and register fewer attributes.
- The pings of one millisecond are sent together.
"""

import gc
import json
import math
import random
import sys
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import rig
from yamux import Link, Loop, request

# The constants of the real agent; times are in seconds.
PING_INTERVAL, HEDGE_AFTER, PING_LIMIT, QUICK_ATTEMPTS, HOLD_NANOS = 1, 0.5, 4, 20, 200_000_000
ROUNDS_KEPT, DELAY_OF_LOSS, DELAY_IGNORED, DELAY_MAX, SLACK_FACTOR, SLACK_MAX = 32, 0.19, 0.12, 2, 8, 60
EARLY_MAX, AFTER_NEWS = 2, 0.02
# Seconds after which a call is repeated that has got no answer, and a call or dial that has failed.
CALL_LIMIT, RETRY = 10, 1
SERVICES = 100
# Number of handshakes in progress with one server.
DIALS_MAX = 8


class Alarm:
    """A timer that can be moved."""

    def __init__(self, loop: Loop, action: Callable[[], None]) -> None:
        self.loop, self.action, self.due = loop, action, math.inf

    def set(self, seconds: float) -> None:
        self.due = self.loop.now + seconds
        self.loop.after(seconds, self.ring)

    def ring(self) -> None:
        if self.due <= self.loop.now:
            self.due = math.inf
            self.action()


class Pings:
    """The pings of one agent."""

    def __init__(self, agent: Agent, credentials: dict[str, object]) -> None:
        self.agent, self.loop, self.counts = agent, agent.loop, agent.fleet.counts
        self.alarm = Alarm(self.loop, self.attempt)
        # The request without its last eight bytes, which are the slack.
        arguments = credentials | {"HoldfastHoldLeft": HOLD_NANOS, "Published": True, "Slack": 0}
        self.prefix = request("Holdfast.NodePing", arguments)[:-8]
        self.since, self.attempts, self.is_excused = 0.0, 0, False
        self.lengths: deque[float] = deque(maxlen=ROUNDS_KEPT)

    def restart(self, seconds: float) -> None:
        self.attempts = 0
        self.alarm.set(seconds)

    def slack(self) -> float:
        lengths = sorted(self.lengths)
        if len(lengths) < 2:
            return 0
        total, usual = min(lengths[0], DELAY_MAX), lengths[0] + DELAY_IGNORED
        if lengths[-1] >= (lossy := lengths[0] + DELAY_OF_LOSS):
            lengths.append(0 if self.is_excused else self.loop.now - self.since)
            delays = [min(length - usual, DELAY_MAX) for length in lengths if length >= lossy]
            total += sum(delays) - max(delays)
        return min(total * SLACK_FACTOR, SLACK_MAX)

    def attempt(self) -> None:
        if self.attempts:
            self.counts["repeated"] += 1
        else:
            self.since, self.is_excused = self.loop.now, False
        if link := self.agent.route(self.attempts):
            body = self.prefix + int(self.slack() * 1000).to_bytes(8)
            link.call(body, partial(self.on_answer, self.loop.now), PING_LIMIT)
        self.alarm.set(HEDGE_AFTER if self.attempts < QUICK_ATTEMPTS else PING_INTERVAL)
        self.attempts += 1

    def on_answer(self, sent_at: float, error: str, reply: Any) -> None:
        if error:
            self.is_excused, self.agent.fleet.error = True, error
        elif self.attempts and self.since <= sent_at:
            self.counts["answered"] += 1
            if not self.is_excused:
                self.lengths.append(self.loop.now - self.since)
            self.restart(max(0, sent_at + reply["Interval"] / 1000 - self.loop.now))
            if not reply["Ready"]:
                self.agent.writes.set(0)


class Agent:
    """One simulated agent."""

    def __init__(self, fleet: Fleet, number: int) -> None:
        self.fleet, self.loop, self.term, self.leader = fleet, fleet.loop, 0, ""
        self.links: dict[str, Link] = {}
        node_id, secret, boot_id = (f"{number:08x}-0000-4000-8000-00000000000{nth}" for nth in (1, 2, 3))
        own = {"Forwarded": True, "HoldfastBootID": boot_id, "HoldfastTakesOver": False, "HoldfastLeaving": False}
        proof = {"NodeID": node_id, "AuthToken": secret}
        attributes = {"holdfast.pings": "true", "holdfast.version": "simulated", "unique.holdfast.boot_id": boot_id}
        node = {"ID": node_id, "SecretID": secret, "Name": f"simulated-{number}", "Datacenter": "dc1"}
        node |= {"Status": "ready", "Attributes": attributes | {"nomad.version": "1.10.0", "kernel.name": "linux"}}
        instance = {"Namespace": "default", "Name": f"s{number % SERVICES}", "Port": 8080, "Passing": True}
        instance["Address"] = f"127.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        # The writes that remain before the agent only sends heartbeats.
        self.setup = [
            request("Node.Register", own | {"Node": node}),
            request("Holdfast.ServicePublish", own | proof | {"Services": [instance]}),
        ]
        self.heartbeat = request("Node.UpdateStatus", own | proof | {"Status": "ready"})
        self.introduction = request("Node.GetClientAllocs", proof | {"SecretID": secret, "AllowStale": True})
        self.writes, self.pings = Alarm(self.loop, self.write), Pings(self, own | proof)
        for server in fleet.servers:
            fleet.dials[server].append(self.on_link)

    def route(self, attempt: int = 0) -> Link | None:
        """Returns the connection to the leader, and for further attempts those to the other servers in turn."""
        if not attempt and self.leader in self.links:
            return self.links[self.leader]
        servers = sorted(self.links, key=lambda server: server != self.leader)
        return self.links[servers[attempt % len(servers)]] if servers else None

    def on_link(self, link: Link) -> None:
        if not link.is_open:
            self.links.pop(link.server, None)
            self.fleet.dials[link.server].append(self.on_link)
            return
        self.links[link.server] = link
        if link.server in self.fleet.servers[:2]:
            self.watch(link, 0)

    def open_session(self) -> None:
        self.fleet.dials[random.choice(list(self.links) or self.fleet.servers)].append(self.on_session)

    def on_session(self, link: Link) -> None:
        if link.is_open:
            link.call(self.introduction, lambda error, _: link.close() if error else None, CALL_LIMIT)
        else:
            self.open_session()

    def watch(self, link: Link, mark: int) -> None:
        # The mark is unsigned, which `pack` does not support.
        link.call(self.fleet.watch_prefix + b"\xcf" + mark.to_bytes(8), partial(self.on_table, link), math.inf)

    def on_table(self, link: Link, error: str, table: Any) -> None:
        self.loop.after(RETRY if error else AFTER_NEWS, partial(self.watch, link, 0 if error else table["Mark"]))
        if error or not table["Leader"] or table["Term"] <= self.term:
            return
        self.term, self.leader = table["Term"], table["Leader"]
        if self.setup:
            self.writes.set(0)
        else:
            self.pings.restart(0)

    def write(self) -> None:
        self.writes.set(CALL_LIMIT)
        if link := self.route():
            body = self.setup[0] if self.setup else self.heartbeat
            link.call(body, partial(self.on_written, body), CALL_LIMIT)

    def on_written(self, body: bytes, error: str, reply: Any) -> None:
        if error or reply.get("Refused"):
            self.fleet.error = error or str(reply["Refused"])
            self.writes.set(RETRY)
        elif body is self.heartbeat:
            ttl = reply["HeartbeatTTL"] / 1e9
            self.writes.set(max(RETRY, ttl - min(ttl / 4, EARLY_MAX)))
        elif body in self.setup:
            self.setup.remove(body)
            self.writes.set(0)
            if not self.setup:
                self.pings.restart(random.uniform(0, PING_INTERVAL))
                self.open_session()


class Fleet:
    """The agents of this process. It prints their state as a line of JSON every second."""

    def __init__(self, servers: list[str], certificates: str, first: int, count: int, dials_per_second: float) -> None:
        self.loop, self.servers, self.dial_pause, self.error = Loop(), sorted(servers), 1 / dials_per_second, ""
        self.tls = rig.client_context()
        self.tls.load_cert_chain(Path(certificates, "client.pem"), Path(certificates, "client-key.pem"))
        self.watch_prefix = request("Holdfast.Servers", {"AllowStale": True, "Known": 0})[:-9]
        self.dials: dict[str, deque[Callable[[Link], None]]] = {server: deque() for server in servers}
        self.failed_at = dict.fromkeys(servers, -math.inf)
        self.dialling: Counter[str] = Counter()
        self.counts = Counter(answered=0, repeated=0, unconnected=count * (len(servers) + 1))
        self.agents = [Agent(self, number) for number in range(first, first + count)]

    def dial(self) -> None:
        due = [each for each in self.servers if self.dials[each] and self.failed_at[each] + RETRY <= self.loop.now]
        due = [each for each in due if self.dialling[each] < DIALS_MAX]
        for server in due:
            self.dialling[server] += 1
            Link(self.loop, self.tls, server, partial(self.on_change, self.dials[server].popleft()))
        self.loop.after(len(due) * self.dial_pause or 0.02, self.dial)

    def on_change(self, owner: Callable[[Link], None], link: Link) -> None:
        if link.is_open or not link.has_opened:
            self.dialling[link.server] -= 1
        if link.has_opened:
            self.counts["unconnected"] += -1 if link.is_open else 1
        else:
            self.failed_at[link.server] = self.loop.now
        owner(link)

    def report(self) -> None:
        state = {**self.counts, "at": self.loop.now, "lag": self.loop.lag, "error": self.error}
        print(json.dumps(state), flush=True)
        self.loop.lag = 0
        self.loop.after(1, self.report)

    def run(self) -> None:
        # A collection would delay the pings.
        gc.disable()
        self.dial()
        self.report()
        self.loop.run()


if __name__ == "__main__":
    Fleet(**json.loads(sys.argv[1])).run()
