"""Browser tests of nodes that are still ready although their agent is silent or stopped."""
import contextlib
import subprocess
from collections.abc import Iterator

import accessibility
from browser import Browser
from launcher import Daemon, until
from servers import Server

STATES = """return [...document.querySelectorAll('.v-space .v-row')]
    .map(row => `${row.querySelector('.c-name').innerText} ${row.querySelector('.c-state').innerText}`).join()"""
CHIPS = 'return [...document.querySelectorAll(".chip")].slice(0, 3).map(one => one.textContent).join()'
ASKED = """return performance.getEntriesByType('resource').map(one => one.name)
    .filter(name => name.includes('silent-nodes')).map(name => new URL(name).searchParams.get('per_page'))"""


def statuses(server: Server) -> dict[str, str]:
    """Returns the status of each node by its name."""
    return {one['Name']: one['Status'] for one in server.api('GET', '/v1/nodes')}


@contextlib.contextmanager
def agent(server: Server, name: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs an agent, and yields its process once its node is ready."""
    with Daemon(name) as relay:
        relay.serve(f"role = 'relay'\nname = '{name}'\nrelay.servers = ['{server.rpc}']\n"
                    f"node.enabled = true\nnode.state_dir = '{server.folder / name}'\n")
        until(name, lambda: statuses(server).get(name) == 'ready')
        yield relay.child


def silent_nodes(page: Browser, _: Server) -> None:
    """Every view counts a silent or stopped node as down, and follows a silence that changes no node."""
    server = Server()
    try:
        with agent(server, 'a'), agent(server, 'b') as killed, agent(server, 'c') as stopped:
            server.open(page, '/ui/')
            page.see('3 nodes up.')
            killed.kill()
            page.see('Node b is silent.')
            page.see('2 nodes up.')

            page.click('.problems a', 'Show it')
            page.until(f'{STATES} === "b silent"')
            stopped.terminate()
            page.until(f'{STATES} === "b silent,c stopped"')
            assert page.run(CHIPS) == 'All 3,Up 1,Down 2', page.run(CHIPS)
            assert set(statuses(server).values()) == {'ready'}
            page.type('input[type=search]', 'stopped')
            page.until(f'{STATES} === "c stopped"')

            # While nothing changes, each poll asks for one row.
            server.open(page, '/ui/')
            page.see('2 nodes are down: ')
            page.see('b (silent)')
            page.see('1 node up.')
            # The first poll begins anew if the state of the link changes meanwhile, so the count starts after it.
            page.until(f'{ASKED}.join().includes("500,1,1,1")')

            server.open(page, '/ui/clients')
            page.click('.c-name a', 'b')
            page.see('Silent since')
            page.element('.title .mark.bad', 'silent')
            accessibility.check(page, 'silent-node')
            with agent(server, 'b'):
                page.see('Up since')
                page.element('.title .mark.good', 'up')
    finally:
        page.open('about:blank')
        server.stop()


TESTS = [silent_nodes]
