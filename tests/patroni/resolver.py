"""Follows a name: its addresses at a DNS port, and the database that psql reaches by it."""
import contextlib
import os
import pathlib
import socket
import subprocess
import threading
import time

NXDOMAIN = 3
RECORD_BYTES = 16
# The C library takes its name server from /etc alone. A running nscd would ask the host's name server instead.
OWN_RESOLVER = ('mount --bind resolv.conf /etc/resolv.conf && mount --bind nsswitch.conf /etc/nsswitch.conf && '
                '{ ! [ -d /run/nscd ] || mount -t tmpfs none /run/nscd; } && exec "$@"')


class Resolver:
    """Asks every 50 ms. `answers` has the calendar time and the addresses of each answer that is not a failure."""

    def __init__(self, server: tuple[str, int], name: str) -> None:
        labels = b''.join(bytes([len(label)]) + label.encode() for label in [*name.split('.'), ''])
        self.server, self.question = server, bytes.fromhex('000101000001000000000000') + labels + bytes([0, 1, 0, 1])
        self.answers: list[tuple[float, list[str]]] = []
        threading.Thread(target=self.keep_asking, daemon=True).start()

    def keep_asking(self) -> None:
        while True:
            with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as udp:
                udp.settimeout(3)
                udp.sendto(self.question, self.server)
                response = udp.recv(512)
                if response[3] in (0, NXDOMAIN):
                    ends = [len(self.question) + RECORD_BYTES * (nth + 1) for nth in range(response[7])]
                    self.answers.append((time.time(), [socket.inet_ntoa(response[end - 4:end]) for end in ends]))
            time.sleep(0.05)

    def first(self, addresses: list[str], since: float) -> float | None:
        """Returns the time of the first answer from `since` on that has exactly these addresses."""
        return next((at for at, found in self.answers if at >= since and found == addresses), None)


class Psql:
    """Runs `psql -h NAME` until `stop` is set, with the name server at `address`.

    `runs` has the calendar time at which each run began, and the port of the database that it reached, or its error.
    """

    def __init__(self, program: str, name: str, address: str, folder: pathlib.Path) -> None:
        (folder / 'resolv.conf').write_text(f'nameserver {address}\n')
        (folder / 'nsswitch.conf').write_text('hosts: dns\npasswd: files\n')
        self.line = ['unshare', '--mount', 'sh', '-c', OWN_RESOLVER, 'sh',
                     program, '-h', name, '-U', 'postgres', '-XAtc', 'SHOW port']
        self.folder, self.stop = folder, threading.Event()
        self.runs: list[tuple[float, str]] = []
        threading.Thread(target=self.keep_running, daemon=True).start()

    def keep_running(self) -> None:
        environment = {'PATH': os.defpath, 'PGCONNECT_TIMEOUT': '10'}
        while not self.stop.wait(0.1):
            began = time.time()
            ran = subprocess.run(self.line, cwd=self.folder, env=environment, capture_output=True, text=True)
            self.runs.append((began, (ran.stdout or ran.stderr).strip()))

    def reached_since(self, moment: float) -> list[str]:
        return [result for began, result in self.runs if began >= moment]
