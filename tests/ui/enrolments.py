"""Browser tests of the view of enrolments and join tokens."""
import contextlib
import json
import os
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from browser import Browser
from launcher import HOLDFASTD, Program
from servers import Server, answer

MARKUP = '<img src=x>'
# Answers the two lists in place of the server. The rows lack the fields that version 0.1.1 does not send.
MANY = '''const rows = Array.from({length: 10000}, (_, n) => ({
    ID: `id${n}`, Role: 'agent', Name: `<img src=x>web-${n}`, Expires: 1, Running: true, JoinToken: 'a'}));
const real = fetch;
window.fetch = async (path, options) => path.includes('/enrolments') ? Response.json(rows)
    : path.includes('/join-tokens') ? Response.json([]) : real(path, options);'''


def free_address() -> str:
    """Returns an RPC address whose port is free, as is the one below it for HTTP."""
    while True:
        with socket.socket() as rpc, socket.socket() as http, contextlib.suppress(OSError):
            rpc.bind(('127.0.0.1', 0))
            port = rpc.getsockname()[1]
            http.bind(('127.0.0.1', port - 1))
            return f'127.0.0.1:{port}'


def holdfast(home: Path, *line: str, profile: str = 'admin') -> str:
    """Runs a command with a profile in `home`, and returns its output."""
    environment = {'PATH': os.environ['PATH'], 'HOME': str(home), 'HOLDFAST_PROFILE': str(home / f'{profile}.json')}
    command = [HOLDFASTD.removesuffix('d'), *line]
    ran = subprocess.run(command, env=environment, cwd=home, capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip()


@contextlib.contextmanager
def own_cluster(page: Browser, address: str = '') -> Iterator[Path]:
    """Runs a server from `holdfast init`, whose certificate the browser accepts. Yields the folder of its profiles."""
    with tempfile.TemporaryDirectory(prefix='holdfast-ui-cluster-') as folder:
        home = Path(folder)
        holdfast(home, 'init', '--name', 'hf1', '--advertise', address or free_address(), '--dir', f'{home}/hf1')
        with Program('hf1', home / 'log') as server:
            server.start([HOLDFASTD, '-c', home / 'hf1/holdfastd.toml'])
            server.await_log('certificate renewed')
            page.devtools('Security.setIgnoreCertificateErrors', ignore=True)
            try:
                yield home
            finally:
                page.open('about:blank')
                page.devtools('Security.setIgnoreCertificateErrors', ignore=False)


def open_as(page: Browser, home: Path, profile: str) -> None:
    """Opens the view by the link of `holdfast ui`."""
    page.begin('sessionStorage.clear()')
    try:
        page.open(holdfast(home, 'ui', profile=profile))
    finally:
        page.begin('')
    page.element('#who', 'profile')
    page.click('nav a', 'Enrolments')


def see_row(page: Browser, *texts: str) -> None:
    """Waits for a row with all of these texts."""
    page.until('''return [...document.querySelectorAll('tbody tr')]
        .some(row => arguments[0].every(text => row.innerText.includes(text)))''', texts)


def enrolments(page: Browser, _: Server) -> list[str]:
    """A management token revokes after a confirmation, operator:read only looks, and other tokens are refused."""
    with own_cluster(page) as home:
        for name, scope in (('auditor', 'operator'), ('narrow', 'node')):
            (home / 'rules').write_text(f'{scope} {{ policy = "read" }}', encoding='utf-8')
            holdfast(home, 'acl', 'policy', 'apply', f'{scope}-read', 'rules')
            holdfast(home, 'profile', 'create', '--policy', f'{scope}-read', '--out', f'{name}.json', name)
        token = holdfast(home, 'join-token', '--agent', '--reusable', '--ephemeral', '--policy', 'node-read')
        holdfast(home, 'join', token, '--name', 'web-1', '--advertise', free_address(), '--dir', f'{home}/web')

        def row_of(name: str) -> dict[str, str]:
            return next(row for row in json.loads(holdfast(home, 'enrolment', 'list', '--json')) if row['name'] == name)

        open_as(page, home, 'narrow')
        page.see('Your token lacks the permission operator:read.')
        open_as(page, home, 'auditor')
        see_row(page, 'hf1', 'server', 'running', 'everything', ' d ')
        see_row(page, 'auditor', 'profile', 'valid', 'operator-read')
        see_row(page, 'web-1', 'agent', 'ephemeral', 'node-read')
        see_row(page, 'reusable', 'ephemeral', 'node-read')
        see_row(page, 'web-1', 'agent: publish any service')
        assert 'Revoke' not in page.text()

        open_as(page, home, 'admin')
        page.click('[aria-label="Revoke the server hf1"]')
        page.see(f'holdfast enrolment revoke {row_of("hf1")["id"]}')
        page.click('dialog button', 'Done')
        page.click('[aria-label="Revoke the agent web-1"]')
        page.click('dialog button', 'Cancel')
        assert 'revoked' not in (row_of('web-1')['status'], row_of('hf1')['status'])
        page.click('[aria-label="Revoke the agent web-1"]')
        page.click('dialog button', 'Revoke')
        see_row(page, 'web-1', 'revoked')
        assert row_of('web-1')['status'] == 'revoked'

        token_id = row_of('web-1')['join_token']
        page.click(f'[aria-label="Revoke the join token {token_id}"]')
        page.click('dialog button', 'Revoke')
        see_row(page, token_id, 'reusable', 'revoked')
        own = page.run('return document.querySelector("#who").textContent')
        page.click(f'[aria-label="Revoke the {own}"]')
        page.see('will lose your own access')
        page.click('dialog button', 'Revoke')
        page.see('Your token has expired or was deleted.')
    return [answer('/v1/', 403)]


def many_enrolments(page: Browser, server: Server) -> None:
    """10,000 enrolments are shown in pages and can be searched, and their names stay text."""
    server.open(page, '/ui/enrolments', script=MANY)
    page.see('1 to 50 of 10,000')
    page.see('No join tokens.')
    page.click('button', 'Next page')
    see_row(page, f'{MARKUP}web-99', 'unknown', 'old CA')
    assert page.run('return document.querySelectorAll("tbody tr, main img").length') == 50
    page.type('input[type=search]', 'WEB-9999 running')
    page.see('1 to 1 of 1')


def no_own_ca(page: Browser, server: Server) -> list[str]:
    """A cluster without its own CA says why it has no enrolments."""
    server.open(page, '/ui/enrolments')
    page.see('Only a cluster from “holdfast init” lists its join tokens')
    return [answer('/v1/holdfast/', 400)]


TESTS = [enrolments, many_enrolments, no_own_ca]
