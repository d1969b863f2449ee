"""Database machines: each has a relay, Patroni, PostgreSQL and a client that keeps trying to write."""
import contextlib
import glob
import json
import os
import pathlib
import pwd
import shutil
import subprocess
import sys
import sysconfig
import threading
import time

import psutil
import psycopg2
from launcher import reserve_port
from network import HOST, IS_ISOLATED, Proxy
from resolver import Resolver

SCOPE = 'main'
PRIMARY = f'primary.{SCOPE}.service.consul'
POLICY = f'''namespace "default" {{
  service "{SCOPE}" {{ policy = "write" }}
  keys {{
    path "service/{SCOPE}/*" {{ capabilities = ["read", "write", "destroy"] }}
  }}
}}
'''
# In seconds; Patroni's defaults are 30, 10 and 10. With these a primary renews five times as often, gives up a second
# sooner, and has the shortest `ttl` that Patroni accepts.
TIMES = {'ttl': 20, 'loop_wait': 2, 'retry_timeout': 9}
# Patroni logs this after each cycle in which it renewed its session as the primary.
RENEWED = 'the leader with the lock'
WRITE = 'CREATE TABLE IF NOT EXISTS writes (machine text); INSERT INTO writes VALUES (%s)'


def postgres_programs():
    """Returns the folder of PostgreSQL's programs. Debian keeps it out of the path."""
    initdb = shutil.which('initdb') or max(glob.glob('/usr/lib/postgresql/*/bin/initdb'))
    return os.path.dirname(os.path.realpath(initdb))


class Account:
    """Runs Patroni's programs: as `nobody` if the test runs as root, which PostgreSQL refuses."""

    def __init__(self, folder):
        self.ids = {}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam('nobody')
            self.ids = {'user': nobody.pw_uid, 'group': nobody.pw_gid, 'extra_groups': []}
        # The virtual environment may be in a folder that `nobody` cannot enter.
        self.packages = folder / 'packages'
        unused = shutil.ignore_patterns('pip', 'setuptools')
        shutil.copytree(sysconfig.get_path('purelib'), self.packages, ignore=unused)
        subprocess.run(['chmod', '-R', 'a+rX', self.packages], check=True)

    def own(self, path):
        if self.ids:
            os.chown(path, self.ids['user'], self.ids['group'])

    def start(self, home, log, *arguments):
        """Starts Python without the caller's environment, whose variables would override the configuration."""
        environment = {'PATH': os.defpath, 'HOME': str(home), 'LANG': 'C.UTF-8', 'PYTHONPATH': str(self.packages)}
        with open(log, 'ab') as output:
            return subprocess.Popen([os.path.realpath(sys.executable), *arguments], cwd=home, env=environment,
                                    stdin=subprocess.DEVNULL, stdout=output, stderr=output, **self.ids)


class Machine:
    """The other machine reaches this one through proxies, which drop traffic while `is_cut` says so."""

    def __init__(self, name, address, cluster, account, is_cut):
        self.name, self.account, self.cleanup = name, account, cluster.cleanup
        self.home, self.log = cluster.folder / name, cluster.folder / f'{name}.log'
        self.home.mkdir()
        account.own(self.home)
        self.relay = cluster.relay(f'{name}-relay', address)
        self.address, self.resolver = address, Resolver(self.relay.dns, PRIMARY)
        self.rest, self.postgres = reserve_port(self.cleanup), reserve_port(self.cleanup)
        self.config = self.home / 'patroni.yml'
        self.config.write_text(json.dumps(self.settings(cluster.token_with(name, POLICY), is_cut), indent=2))
        account.own(self.config)
        # The start and the end of each write that was committed, and the number of attempts that failed.
        self.writes, self.refusals = [], 0
        self.process = None

    def settings(self, token, is_cut):
        return {
            'scope': SCOPE,
            'name': self.name,
            'consul': {'host': f'{HOST}:{self.relay.consul}', 'token': token, 'register_service': True},
            'log': {'format': '%(created)f %(levelname)s: %(message)s'},
            'restapi': {'listen': f'{HOST}:{self.rest}', 'connect_address': Proxy(self.rest, is_cut).address},
            # By default Patroni arms /dev/watchdog, which would reset the host after a failed test.
            'watchdog': {'mode': 'off'},
            'bootstrap': {'dcs': TIMES, 'initdb': ['no-sync']},
            'postgresql': {
                'listen': f'{HOST}:{self.postgres}',
                'connect_address': Proxy(self.postgres, is_cut, self.address, 5432 if IS_ISOLATED else 0).address,
                'data_dir': str(self.home / 'data'),
                'bin_dir': postgres_programs(),
                'pgpass': str(self.home / 'pgpass'),
                'authentication': {'superuser': {'username': 'postgres'}, 'replication': {'username': 'replicator'}},
                'pg_hba': [f'host all all {HOST}/32 trust', f'host replication all {HOST}/32 trust'],
                'basebackup': [{'checkpoint': 'fast'}, 'no-sync'],
                # The level `log` keeps the refused writes out of the log.
                'parameters': {'unix_socket_directories': '', 'fsync': 'off', 'shared_buffers': '16MB',
                               'log_min_messages': 'log'},
            },
        }

    def start(self):
        self.process = self.account.start(self.home, self.log, '-m', 'patroni', self.config)
        self.cleanup.callback(self.stop)
        threading.Thread(target=self.keep_writing, daemon=True).start()

    def stop(self):
        """Ends Patroni and PostgreSQL, which is not its child."""
        self.process.kill()
        self.process.wait()
        stop = [f'{postgres_programs()}/pg_ctl', 'stop', '-m', 'immediate', '-D', self.home / 'data']
        subprocess.run(stop, cwd=self.home, capture_output=True, timeout=90, **self.account.ids)
        # Patroni may have been starting a program.
        for process in psutil.process_iter(['cwd']):
            if pathlib.Path(process.info['cwd'] or '/').is_relative_to(self.home):
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()

    def is_running(self):
        return self.process.poll() is None

    def patronictl(self, *arguments):
        log = self.log.with_name('patronictl.log')
        process = self.account.start(self.home, log, '-c', 'from patroni.ctl import ctl; ctl()', '-c', self.config,
                                     *arguments)
        self.cleanup.callback(process.kill)
        assert process.wait(90) == 0, f'patronictl {arguments} failed'

    def connect(self):
        connection = psycopg2.connect(host=HOST, port=self.postgres, user='postgres', connect_timeout=10,
                                      sslmode='disable', gssencmode='disable')
        connection.autocommit = True
        return contextlib.closing(connection)

    def keep_writing(self):
        """Tries a write every 50 ms, and a new connection every 200 ms while PostgreSQL is down."""
        while self.is_running():
            try:
                with self.connect() as connection:
                    while True:
                        self.write(connection.cursor())
                        time.sleep(0.05)
            except psycopg2.Error:
                self.refusals += 1
                time.sleep(0.2)

    def write(self, cursor):
        began = time.monotonic()
        try:
            cursor.execute(WRITE, [self.name])
            self.writes.append((began, time.monotonic()))
        except psycopg2.errors.ReadOnlySqlTransaction:
            self.refusals += 1

    def wrote_since(self, moment):
        assert self.is_running(), f'the Patroni of {self.name} has ended'
        return [write for write in self.writes if write[0] >= moment]

    def follows(self, primary):
        """Whether this database is a replica that streams and has a row written by `primary`."""
        query = ('SELECT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = %s) '
                 'AND EXISTS (SELECT FROM writes WHERE machine = %s)')
        try:
            with self.connect() as connection, connection.cursor() as cursor:
                cursor.execute(query, ['streaming', primary.name])
                return cursor.fetchone()[0]
        except psycopg2.Error:
            return False

    def registered_as_primary(self, since: float) -> float | None:
        """Returns the calendar time at which Patroni first registered with that tag, from `since` on."""
        lines = self.log.read_text(errors='replace').splitlines()
        times = (float(line.split()[0]) for line in lines if 'Register service' in line and "'primary'" in line)
        return next((at for at in times if at >= since), None)

    def logged(self, text):
        """Counts a text in Patroni's log, in any letter case."""
        assert self.is_running(), f'the Patroni of {self.name} has ended'
        return self.log.read_text(errors='replace').lower().count(text.lower())
