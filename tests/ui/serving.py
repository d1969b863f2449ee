"""Browser tests of `holdfast ui --serve`, and of the dialog that recommends it."""
import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import accessibility
from browser import Browser
from enrolments import DAEMON, holdfast, own_cluster
from servers import Server, answer, eventually

LIVE = 'return document.querySelector("#link").textContent === "Live"'


@contextlib.contextmanager
def served(page: Browser, home: Path) -> Iterator[str]:
    """Runs `holdfast ui --serve` with the administrator's profile, and yields its link."""
    environment = {'PATH': os.environ['PATH'], 'HOME': str(home), 'HOLDFAST_PROFILE': str(home / 'admin.json')}
    with open(home / 'link', 'wb') as link, open(home / 'remarks', 'wb') as remarks:
        command = [DAEMON.removesuffix('d'), 'ui', '--serve']
        process = subprocess.Popen(command, env=environment, stdout=link, stderr=remarks)
    try:
        eventually('the link', lambda: process.poll() is not None or 'Ctrl-C' in (home / 'remarks').read_text())
        assert process.poll() is None, (home / 'remarks').read_text()
        yield (home / 'link').read_text().strip()
    finally:
        page.open('about:blank')
        process.kill()
        process.wait()


def ui_serve(page: Browser, _: Server) -> list[str]:
    """The link signs one tab in without a certificate error. Views follow changes, and can write."""
    with own_cluster(page) as home, served(page, home) as link:
        page.devtools('Security.setIgnoreCertificateErrors', ignore=False)
        holdfast(home, 'var', 'put', 'app/db', 'user=first')
        page.open(link)
        page.element('#who', 'profile')
        page.until(LIVE)
        assert 'ott' not in page.run('return location.href')
        page.click('nav a', 'Variables')
        page.click('.tree button', 'app/')
        page.click('.tree a', 'db')
        page.click('button', 'Show values')
        page.see('first')
        holdfast(home, 'var', 'put', '--force', 'app/db', 'user=second')
        page.see('second')
        holdfast(home, 'var', 'put', 'app/streamed', 'k=v')
        page.element('.tree a', 'streamed')
        page.click('button', 'Edit')
        page.type('[aria-label="Value of user"]', 'third')
        page.click('button', 'Save')
        page.see('holdfast var get app/db')
        assert holdfast(home, 'var', 'get', '--item', 'user', 'app/db') == 'third'

        # Another name of loopback is another origin, whose tab has no token, and the link is used up.
        page.open(link.replace('127.0.0.1', 'localhost'))
        page.see('The link has been used')
        page.click('dialog button', 'Cancel')
        page.see('The servers require a token.')
        page.open('about:blank')
        page.requests()
    return [answer('/v1/acl/token/onetime/exchange', 403)]


def sign_in_advice(page: Browser, server: Server) -> None:
    """The dialog says where a token comes from."""
    server.open(page, '/ui/', '')
    page.click('main button', 'Sign in')
    for command in 'holdfast ui --serve', 'holdfast acl token create', 'holdfast acl bootstrap':
        page.element('dialog code', command)
    assert page.run('return document.activeElement.type') == 'password'
    accessibility.check(page, 'sign-in')


TESTS = [ui_serve, sign_in_advice]
