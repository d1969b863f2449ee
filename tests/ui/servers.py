"""Servers for the browser tests, on free ports of 127.0.0.1."""
import contextlib
import json
import os
import re
import signal
import urllib.request

from launcher import Daemon, until


def answer(path, *codes):
    """How the console notes an answer that the page expects: below a path, with one of these codes."""
    return rf'{re.escape(path)}\S* - Failed to load resource: .* status of ({"|".join(map(str, codes))})\b'


class Server(Daemon):
    """A holdfastd and its HTTP API. A `member` of a cluster of three is given as its name and the addresses to join."""

    def __init__(self, acl=False, addresses=('127.0.0.1:0', '127.0.0.1:0'), member=None, consul=False, settings=''):
        super().__init__()
        config = f'[acl]\nenabled = {str(acl).lower()}\n{settings}'
        # The nodes of these tests send no heartbeats, and must not go down however long a page takes to load.
        config += '[heartbeat]\nmin_ttl = "1h"\n'
        if consul:
            config += '[listen]\nconsul = "127.0.0.1:0"\n'
        if member:
            config += f'[cluster]\nbootstrap_expect = 3\njoin = {json.dumps(member[1])}\n[rpc]\nhold_timeout = "2s"\n'
        mode = ['--name', member[0], '--data-dir', self.folder / 'data'] if member else ['--dev']
        self.serve(config, *mode, rpc=addresses[0], http=addresses[1])
        self.consul_http = self.await_log(r'listening: .*consul=(\S+)')[1] if consul else ''
        self.token = ''
        if member:
            return
        self.await_log('perform: ready')
        if acl:
            self.token = self.api('PUT', '/v1/acl/bootstrap')['SecretID']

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


@contextlib.contextmanager
def cluster(consul=False):
    """Three servers with ACLs, the leader first."""
    servers = []
    try:
        for name in ('s1', 's2', 's3'):
            servers.append(Server(acl=True, member=(name, [one.rpc for one in servers]), consul=consul))
        for one in servers:
            until('a leader', one.is_ready)
        token = servers[0].api('PUT', '/v1/acl/bootstrap')['SecretID']
        for one in servers:
            one.token = token
        leader = servers[0].api('GET', '/v1/status/leader')
        yield sorted(servers, key=lambda one: one.rpc != leader)
    finally:
        for one in servers:
            one.stop(signal.SIGKILL)
