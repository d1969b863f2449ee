"""A network with only loopback, and proxies that can drop traffic."""
import contextlib
import os
import socket
import subprocess
import sys
import threading
import time

HOST = '127.0.0.1'
# Whether the run has a network of its own, in which each machine can have the ports of DNS and PostgreSQL.
IS_ISOLATED = 'HOLDFAST_PATRONI_ISOLATED' in os.environ


def isolate() -> None:
    """Runs this program again in a network that has only loopback. Returns if the system does not allow that."""
    user = [] if os.geteuid() == 0 else ['--map-current-user', '--keep-caps']
    enter = ['unshare', *user, '--net', '--mount', 'sh', '-c', 'ip link set lo up && exec "$@"', 'sh']
    if not IS_ISOLATED and subprocess.run([*enter, 'true']).returncode == 0:
        os.execvpe(enter[0], [*enter, sys.executable, *sys.argv], os.environ | {'HOLDFAST_PATRONI_ISOLATED': '1'})


class Connection:
    """A connection to a proxy. Its ports, the client's and the proxy's, may be reused by a later one."""

    def __init__(self, ports):
        self.ports = ports


class Proxy:
    """Forwards connections to a port. While `is_cut(connection)` is true, neither side gets data or an error."""

    def __init__(self, port, is_cut, host=HOST, own_port=0):
        self.target, self.is_cut = (HOST, port), is_cut
        self.listener = socket.create_server((host, own_port))
        self.address = f'{host}:{self.listener.getsockname()[1]}'
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            client, (_, port) = self.listener.accept()
            connection = Connection((port, client.getsockname()[1]))
            threading.Thread(target=self.serve, args=(client, connection), daemon=True).start()

    def serve(self, client, connection):
        self.wait_while_cut(connection)
        with contextlib.suppress(OSError), client, socket.create_connection(self.target) as server:
            back = threading.Thread(target=self.copy, args=(server, client, connection), daemon=True)
            back.start()
            self.copy(client, server, connection)
            back.join()

    def copy(self, source, sink, connection):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                self.wait_while_cut(connection)
                sink.sendall(data)
        self.wait_while_cut(connection)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def wait_while_cut(self, connection):
        while self.is_cut(connection):
            time.sleep(0.1)
