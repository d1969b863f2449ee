"""Three holdfast servers with ACLs, and relays to them."""
import json
import urllib.error
import urllib.request

import psutil
from launcher import HOLDFASTD, Program, reserve_port, until
from network import HOST, IS_ISOLATED, Proxy

# Proxies named in the environment must not get loopback requests.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def request(port, method, path, body=None, token=''):
    """Sends a request to an HTTP or Consul port, and returns the JSON of the response."""
    data = None if body is None else json.dumps(body).encode()
    headers = {'Authorization': f'Bearer {token}'} if token else {}
    asked = urllib.request.Request(f'http://{HOST}:{port}{path}', data, headers, method=method)
    with OPENER.open(asked, timeout=30) as response:
        return json.loads(response.read() or 'null')


class Daemon(Program):
    """A holdfastd that keeps its ports across restarts."""

    def __init__(self, name, folder, cleanup):
        super().__init__(name, folder / f'{name}.log')
        self.rpc, self.http, self.consul = (reserve_port(cleanup) for _ in range(3))
        self.dns = (HOST, reserve_port(cleanup))
        self.config = folder / f'{name}.toml'
        cleanup.enter_context(self)

    def configure(self, lines):
        self.config.write_text(f'name = "{self.name}"\n{lines}\n[listen]\nrpc = "{HOST}:{self.rpc}"\n'
                               f'http = "{HOST}:{self.http}"\nconsul = "{HOST}:{self.consul}"\n'
                               f'dns = "{self.dns[0]}:{self.dns[1]}"\n')

    def launch(self):
        self.start([HOLDFASTD, '-c', self.config])

    def connections(self):
        """Returns the local and the remote port of each connection."""
        # A listing can miss a socket while others are opened and closed, so there are two.
        listed = [one for _ in range(2) for one in psutil.Process(self.child.pid).net_connections('tcp4')]
        return {(one.laddr.port, one.raddr.port) for one in listed if one.raddr}

    def leader(self):
        """Returns the address of the leader that this process knows, or None."""
        assert self.child.poll() is None, f'{self.name} has ended'
        try:
            return request(self.http, 'GET', '/v1/status/leader')
        except OSError:
            return None


class Cluster:
    """The servers advertise proxies, so that a relay can be cut off from all of them."""

    def __init__(self, folder, cleanup):
        self.folder, self.cleanup = folder, cleanup
        self.cut_relay, self.connections, self.is_of_relay = None, set(), {}
        self.servers = {}
        for name in ('s1', 's2', 's3'):
            server = Daemon(name, folder, cleanup)
            self.servers[Proxy(server.rpc, self.is_cut).address] = server
        for address, server in self.servers.items():
            server.configure(f'data_dir = "{folder / server.name}"\n[advertise]\nrpc = "{address}"\n'
                             f'[acl]\nenabled = true\n[limits]\nmemory = "64MiB"\n'
                             f'[cluster]\nbootstrap_expect = 3\njoin = {json.dumps(list(self.servers))}')
            server.launch()
        self.token = ''
        until('a healthy cluster', self.is_healthy)
        self.token = self.api('PUT', '/v1/acl/bootstrap')['SecretID']

    def is_cut(self, connection):
        """Whether a connection to a server belongs to the relay that is cut off."""
        self.connections.add(connection)
        if not (relay := self.cut_relay):
            return False
        if connection not in self.is_of_relay:
            self.is_of_relay[connection] = connection.ports in relay.connections()
        return self.is_of_relay[connection]

    def cut_off(self, relay):
        """Cuts a relay off from the servers."""
        # Listing sockets is slow. It is done first, so that the links between the servers do not wait for it.
        known, of_relay = self.connections.copy(), relay.connections()
        self.is_of_relay = {connection: connection.ports in of_relay for connection in known}
        self.cut_relay = relay

    def reconnect(self):
        self.cut_relay = None

    def is_healthy(self):
        try:
            return all(request(one.http, 'GET', '/v1/holdfast/health', token=self.token)['Status'] == 'ok'
                       for one in self.servers.values())
        except OSError:
            return False

    def leader(self, without=None):
        """Waits until all servers but `without` name the same leader, which is not `without`, and returns it."""
        def agreed():
            named = {self.servers.get(one.leader()) for one in self.servers.values() if one is not without}
            return len(named) == 1 and without not in named and named.pop()
        return until('a leader', agreed)

    def api(self, method, path, body=None):
        return request(self.leader().http, method, path, body, self.token)

    def entry(self, key):
        """Returns the entry of a Consul key, or None."""
        try:
            return request(self.leader().consul, 'GET', f'/v1/kv/{key}', token=self.token)[0]
        except urllib.error.HTTPError as error:
            if error.code != 404:
                raise
            return None

    def fill_memory(self) -> int:
        """Writes large variables until they are refused, and returns their number."""
        port, body = self.leader().http, {'Items': {'ballast': 'x' * 60_000}}
        for nth in range(1000):
            try:
                request(port, 'PUT', f'/v1/var/ballast/{nth}', body, self.token)
            except urllib.error.HTTPError as error:
                reason = error.read().decode()
                assert 'writes are refused: the data takes' in reason, reason
                return nth
        raise AssertionError('the memory does not fill')

    def token_with(self, name, rules):
        """Creates a policy, and returns the secret of a token that has only this policy."""
        self.api('PUT', f'/v1/acl/policy/{name}', {'Name': name, 'Rules': rules})
        return self.api('PUT', '/v1/acl/token', {'Name': name, 'Type': 'client', 'Policies': [name]})['SecretID']

    def relay(self, name, address):
        """Starts a node agent with a token that may only look up services."""
        token = self.folder / f'{name}.token'
        token.touch(0o600)
        token.write_text(self.token_with(name, 'namespace "default" { capabilities = ["read-job"] }'))
        relay = Daemon(name, self.folder, self.cleanup)
        if IS_ISOLATED:
            relay.dns = (address, 53)
        relay.configure(f'role = "relay"\n[relay]\nservers = {json.dumps(list(self.servers))}\ntoken_file = "{token}"'
                        f'\n[dns]\ntoken_file = "{token}"\n[node]\nenabled = true\nstate_dir = "{self.folder / name}"')
        relay.launch()
        until(f'{name} knows the leader', relay.leader)
        return relay
