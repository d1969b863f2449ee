"""Servers for the browser tests, on free ports of 127.0.0.1."""
import contextlib
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
import urllib.request


def answer(path, *codes):
    """How the console notes an answer that the page expects: below a path, with one of these codes."""
    return rf'{re.escape(path)}\S* - Failed to load resource: .* status of ({"|".join(map(str, codes))})\b'


def eventually(what, look, within=90):
    """Waits until `look` returns something true, and returns it."""
    end = time.monotonic() + within
    while not (found := look()):
        assert time.monotonic() < end, f'never came true: {what}'
        time.sleep(0.05)
    return found


class Server:
    """A holdfastd and its HTTP API. A `member` of a cluster of three is given as its name and the addresses to join."""

    def __init__(self, acl=False, addresses=('127.0.0.1:0', '127.0.0.1:0'), member=None, consul=False, settings=''):
        self.folder = tempfile.mkdtemp(prefix='holdfast-ui-server-')
        config = os.path.join(self.folder, 'holdfastd.toml')
        with open(config, 'w', encoding='utf-8') as file:
            file.write(f'[acl]\nenabled = {str(acl).lower()}\n{settings}')
            # The nodes of these tests send no heartbeats, and must not go down however long a page takes to load.
            file.write('[heartbeat]\nmin_ttl = "1h"\n')
            if consul:
                file.write('[listen]\nconsul = "127.0.0.1:0"\n')
            if member:
                file.write(f'[cluster]\nbootstrap_expect = 3\njoin = {json.dumps(member[1])}\n')
                file.write('[rpc]\nhold_timeout = "2s"\n')
        mode = ['--name', member[0], '--data-dir', os.path.join(self.folder, 'data')] if member else ['--dev']
        self.log = os.path.join(self.folder, 'log')
        with open(self.log, 'wb') as log:
            options = [*mode, '-c', config, '--rpc', addresses[0], '--http', addresses[1]]
            program = os.environ.get('HOLDFASTD', 'holdfastd')
            self.process = subprocess.Popen([program, *options], stdout=log, stderr=log)
        self.rpc, self.http = self.said(r'listening: rpc=(\S+) http=(\S+)').groups()
        self.consul_http = self.said(r'listening: .*consul=(\S+)')[1] if consul else ''
        self.token = ''
        if member:
            return
        self.said('perform: ready')
        if acl:
            self.token = self.api('PUT', '/v1/acl/bootstrap')['SecretID']

    def said(self, pattern):
        """Waits for a line of the log."""
        with open(self.log, encoding='utf-8') as file:
            text = ''
            while True:
                text += file.read()
                found = re.search(pattern, text)
                if found:
                    return found
                if self.process.poll() is not None:
                    raise RuntimeError(f'holdfastd has ended: {text}')
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self.process.wait(0.05)

    def api(self, method, path, body=None):
        """One request; its JSON."""
        data = None if body is None else json.dumps(body).encode()
        headers = {'X-Nomad-Token': self.token}
        request = urllib.request.Request(f'http://{self.http}{path}', data, headers, method=method)
        with urllib.request.urlopen(request, timeout=120) as reply:
            text = reply.read()
        return json.loads(text) if text else None

    def consul(self, method: str, path: str, body: bytes | None = None) -> object:
        """One request to the Consul port; its JSON."""
        headers = {'X-Consul-Token': self.token}
        request = urllib.request.Request(f'http://{self.consul_http}{path}', body, headers, method=method)
        with urllib.request.urlopen(request, timeout=120) as reply:
            return json.load(reply)

    def is_ready(self):
        """Whether it serves calls."""
        return self.api('GET', '/v1/holdfast/health')['Status'] == 'ok'

    def token_with(self, name, rules):
        """Makes a policy and a token that has only this policy."""
        self.api('PUT', f'/v1/acl/policy/{name}', {'Name': name, 'Rules': rules})
        return self.api('PUT', '/v1/acl/token', {'Name': name, 'Type': 'client', 'Policies': [name]})

    def put(self, path, items):
        """Writes a variable."""
        return self.api('PUT', f'/v1/var/{path}', {'Items': items})

    def open(self, page, path, token=None, script=''):
        """Opens the page, signed in. The script runs before the page's own."""
        base = os.environ.get('UI_URL') or f'http://{self.http}'
        if os.environ.get('UI_URL'):
            urllib.request.urlopen(f'{base}/-/{self.http}', timeout=120).read()
        token = self.token if token is None else token
        page.begin(f'sessionStorage.clear(); sessionStorage.setItem("holdfast-token", {json.dumps(token)}); {script}')
        try:
            page.open(f'{base}{path}')
        finally:
            page.begin('')

    def stop(self):
        """Ends it."""
        self.process.terminate()
        self.process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


@contextlib.contextmanager
def cluster(consul=False):
    """Three servers with ACLs, the leader first."""
    servers = []
    try:
        for name in ('s1', 's2', 's3'):
            servers.append(Server(acl=True, member=(name, [one.rpc for one in servers]), consul=consul))
        for one in servers:
            eventually('a leader', one.is_ready)
        token = servers[0].api('PUT', '/v1/acl/bootstrap')['SecretID']
        for one in servers:
            one.token = token
        leader = servers[0].api('GET', '/v1/status/leader')
        yield sorted(servers, key=lambda one: one.rpc != leader)
    finally:
        for one in servers:
            one.process.kill()
            one.stop()
