"""Runs Patroni with two PostgreSQL instances on holdfast's Consul port, behind relays and with ACLs.

$HOLDFASTD names the program under test. $HOLDFAST_PATRONI_FAULTS is the number of times that holdfast's leader is
killed, frozen or restarted, 3 by default. The steps build on each other, so the first failure ends the run.
"""
import base64
import contextlib
import itertools
import json
import os
import pathlib
import signal
import sys
import tempfile
import time
import traceback

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / 'python'))
from launcher import until
from machines import PRIMARY, RENEWED, SCOPE, TIMES, Account, Machine, postgres_programs
from network import IS_ISOLATED, isolate
from resolver import Psql
from servers import Cluster

FAULTS = int(os.environ.get('HOLDFAST_PATRONI_FAULTS', '3'))
LEADER_KEY = f'service/{SCOPE}/leader'


class Scenario:
    """Each step returns a line of figures, or nothing."""

    def __init__(self, folder, cleanup):
        self.folder, self.cleanup = folder, cleanup
        self.cluster = self.primary = self.replica = self.psql = None

    def a_primary_and_a_replica_start(self):
        self.cluster, account = Cluster(self.folder, self.cleanup), Account(self.folder)
        machines = [Machine(f'db{nth}', f'127.0.0.1{nth}', self.cluster, account, self.is_cut) for nth in (1, 2)]
        for machine in machines:
            machine.start()
        until('a primary', lambda: any(machine.wrote_since(0) for machine in machines))
        self.replica, self.primary = sorted(machines, key=lambda machine: len(machine.writes))
        self.until_replicated()

    def faults_of_the_leader_demote_nobody(self):
        held, refusals, began = self.cluster.entry(LEADER_KEY), self.primary.refusals, time.monotonic()
        errors = self.errors()
        signals = itertools.cycle([signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM])
        for nth, fault in enumerate(itertools.islice(signals, FAULTS)):
            leader = self.cluster.leader()
            # Successive faults hit different moments of Patroni's cycle.
            time.sleep(TIMES['loop_wait'] * (0.9 + nth * 0.37) % TIMES['loop_wait'])
            leader.child.send_signal(fault)
            if fault != signal.SIGSTOP:
                leader.child.wait(60)
            self.cluster.leader(without=leader)
            self.until_renewed()
            if fault == signal.SIGSTOP:
                leader.child.send_signal(signal.SIGCONT)
            else:
                leader.launch()
            until('a healthy cluster', self.cluster.is_healthy)
        self.until_renewed()
        assert self.cluster.entry(LEADER_KEY) == held, 'the leader key has changed'
        assert self.primary.refusals == refusals, 'the primary refused a write'
        assert not self.replica.writes, 'the replica took a write'
        return (f'faults={FAULTS} demotions={self.primary.logged("demoting self")} '
                f'writes={len(self.primary.wrote_since(began))} refused={self.primary.refusals - refusals} '
                f'errors_in_patroni_logs={self.errors() - errors}')

    def psql_finds_the_primary_by_name(self) -> None:
        until('the name of the primary', lambda: self.primary.resolver.first([self.primary.address], 0))
        self.psql = Psql(f'{postgres_programs()}/psql', PRIMARY, self.primary.address, self.folder)
        self.cleanup.callback(self.psql.stop.set)
        assert until('psql', lambda: self.psql.reached_since(0))[0] == str(self.primary.postgres), self.psql.runs

    def patronictl_switches_over(self):
        began, session = time.monotonic(), self.cluster.entry(LEADER_KEY)['Session']
        self.primary.patronictl('switchover', '--force', '--candidate', self.replica.name)
        self.primary, self.replica = self.replica, self.primary
        until('the candidate takes writes', lambda: self.primary.wrote_since(began))
        assert self.cluster.entry(LEADER_KEY)['Session'] != session
        assert self.replica.logged('Leader key released'), 'the old primary did not delete the leader key'
        self.until_replicated()

    def dns_follows_the_switchover(self) -> str:
        delay = max(self.until_dns_names(self.primary, machine, 0) for machine in (self.primary, self.replica))
        return f'after_registration={delay:.2f}s'

    def psql_follows_the_switchover(self) -> str:
        registered, port = self.primary.registered_as_primary(0), str(self.primary.postgres)
        reached = until('a late run of psql', lambda: self.psql.reached_since(registered + 2))
        self.psql.stop.set()
        assert set(reached) == {port}, f'2 s after the registration of port {port}, psql reached {reached}'
        first = next(began for began, result in self.psql.runs if began >= registered and result == port)
        return f'after_registration={first - registered:.2f}s'

    def the_data_fills_the_memory(self) -> str:
        """Both failovers that follow must work all the same."""
        return f'variables={self.cluster.fill_memory()}'

    def a_primary_that_is_cut_off_stops_before_its_successor_starts(self):
        old, new = self.primary, self.replica
        before_renewal = time.monotonic()
        self.until_renewed()
        self.cluster.cut_off(old.relay)
        cut, refusals = time.monotonic(), old.refusals
        first = until('the replica takes writes', lambda: new.wrote_since(cut))[0]
        until('the old primary refuses writes', lambda: old.refusals > refusals)
        last = old.writes[-1]
        figures = f'after the cut: last_old_write={last[1] - cut:.1f}s first_new_write={first[0] - cut:.1f}s'
        assert last[1] < first[0], f'two primaries {figures}'
        assert first[1] >= before_renewal + TIMES['ttl'], f'the session ended early {figures}'
        self.primary, self.replica = new, old
        return figures

    def the_old_primary_registers_again_and_leaves_the_lock_alone(self):
        held = self.cluster.entry(LEADER_KEY)
        assert not self.member(self.replica), 'the member key has outlived its session'
        self.cluster.reconnect()
        until('a new member key', lambda: self.member(self.replica))
        self.until_renewed()
        assert self.cluster.entry(LEADER_KEY) == held, 'the leader key has changed'

    def there_were_never_two_primaries(self):
        machines = (self.primary, self.replica)
        writes = sorted((*write, machine.name) for machine in machines for write in list(machine.writes))
        changes = [(one, after) for one, after in itertools.pairwise(writes) if one[2] != after[2]]
        assert len(changes) == 2, f'the writes changed between the databases {len(changes)} times, not twice'
        assert all(one[1] < after[0] for one, after in changes), f'writes overlap: {changes}'
        assert not any(machine.logged('Permission denied') for machine in machines), 'the policy is too narrow'
        return f'writes={len(writes)} refused={sum(machine.refusals for machine in machines)}'

    def a_crash_with_the_leader_never_leaves_two_addresses(self) -> str:
        old, new, leader, began = self.primary, self.replica, self.cluster.leader(), time.time()
        until('the name of the primary', lambda: new.resolver.first([old.address], began))
        old.relay.child.kill()
        leader.child.kill()
        crash = time.time()
        old.stop()
        self.until_dns_names(new, new, crash)
        answers = [(at - crash, found) for at, found in new.resolver.answers if at >= crash]
        assert all(len(found) < 2 for _, found in answers), f'two addresses: {answers}'
        listed = max((at for at, found in answers if old.address in found), default=0)
        assert listed < 8, f'the dead machine was listed for {listed:.1f} s'
        return f'answers={len(answers)} dead_machine_listed={listed:.1f}s'

    def until_dns_names(self, primary: Machine, asker: Machine, since: float) -> float:
        """Returns the time from a primary's registration until a machine's DNS has only its address."""
        registered = until('the registration', lambda: primary.registered_as_primary(since))
        delay = until('the new address', lambda: asker.resolver.first([primary.address], registered)) - registered
        assert delay < 2, f'the DNS of {asker.name} followed after {delay:.1f} s'
        return delay

    def is_cut(self, _connection):
        """With two machines, the cut of either one separates them."""
        return self.cluster.cut_relay is not None

    def errors(self):
        return self.primary.logged(' ERROR: ') + self.replica.logged(' ERROR: ')

    def member(self, machine):
        """Returns the state that a Patroni has published in holdfast, empty if there is none."""
        entry = self.cluster.entry(f'service/{SCOPE}/members/{machine.name}')
        return json.loads(base64.b64decode(entry['Value'])) if entry else {}

    def until_renewed(self):
        """Waits for a whole cycle of the primary that began after this call. Fails if it demotes itself."""
        def is_demoted():
            # Only a switchover is graceful.
            return self.primary.logged('demoting self') > self.primary.logged('demoting self (graceful)')
        wanted = self.primary.logged(RENEWED) + 2
        until('a renewal', lambda: self.primary.logged(RENEWED) >= wanted or is_demoted())
        assert not is_demoted(), 'the primary was demoted'

    def until_replicated(self):
        until('the replica follows', lambda: self.replica.follows(self.primary))
        until('the replica says so', lambda: self.member(self.replica).get('replication_state') == 'streaming')


STEPS = [
    Scenario.a_primary_and_a_replica_start,
    Scenario.faults_of_the_leader_demote_nobody,
    *([Scenario.psql_finds_the_primary_by_name] if IS_ISOLATED else []),
    Scenario.patronictl_switches_over,
    Scenario.dns_follows_the_switchover,
    *([Scenario.psql_follows_the_switchover] if IS_ISOLATED else []),
    Scenario.the_data_fills_the_memory,
    Scenario.a_primary_that_is_cut_off_stops_before_its_successor_starts,
    Scenario.the_old_primary_registers_again_and_leaves_the_lock_alone,
    Scenario.there_were_never_two_primaries,
    Scenario.a_crash_with_the_leader_never_leaves_two_addresses,
]


def run(folder, cleanup):
    """Runs the steps until one fails, and returns how many passed."""
    scenario = Scenario(folder, cleanup)
    for passed, step in enumerate(STEPS):
        began = time.monotonic()
        try:
            figures = step(scenario)
        except Exception:
            for log in sorted(folder.glob('*.log')):
                print(f'--- the end of {log.name}', *log.read_text(errors='replace').splitlines()[-40:], sep='\n')
            print(f'FAILED {step.__name__}\n{traceback.format_exc()}', flush=True)
            return passed
        print(f'ok {step.__name__} ({time.monotonic() - began:.0f} s)', flush=True)
        if figures:
            print(f'{step.__name__}: {figures}', flush=True)
    return len(STEPS)


def main():
    isolate()
    if not IS_ISOLATED:
        print('SKIP psql by name: it needs ip(8) and namespaces')
    # A time limit ends the run with SIGTERM, and the programs must be stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit('terminated'))
    with tempfile.TemporaryDirectory(prefix='holdfast-patroni-') as folder, contextlib.ExitStack() as cleanup:
        os.chmod(folder, 0o711)
        passed = run(pathlib.Path(folder).resolve(), cleanup)
    failed = int(passed < len(STEPS))
    print(f'patroni: {passed} passed, {failed} failed')
    return failed


if __name__ == '__main__':
    sys.exit(main())
