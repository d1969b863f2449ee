"""Browser tests of `holdfast ui --serve`, and of the dialog that recommends it."""
import contextlib
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import accessibility
from browser import Browser
from enrolments import free_address, holdfast, own_cluster
from launcher import HOLDFASTD, Program, until
from servers import Server, answer

LIVE = 'return document.querySelector("#link").textContent === "Live"'
ASK = '''window.offers = []; window.asking = new BroadcastChannel('holdfast-stand-in');
    asking.onmessage = ({ data }) => data.standIn && offers.push(data.standIn);
    asking.postMessage({ isWanted: true });'''


@contextlib.contextmanager
def served(page: Browser, home: Path, profile: str = 'admin', *options: str) -> Iterator[str]:
    """Runs `holdfast ui --serve` with a profile, and yields its link."""
    environment = {'PATH': os.environ['PATH'], 'HOME': str(home), 'HOLDFAST_PROFILE': str(home / f'{profile}.json')}
    with open(home / 'link', 'wb') as link, open(home / 'remarks', 'wb') as remarks:
        command = [HOLDFASTD.removesuffix('d'), 'ui', '--serve', *options]
        process = subprocess.Popen(command, env=environment, stdout=link, stderr=remarks)
    try:
        until('the link', lambda: process.poll() is not None or 'Ctrl-C' in (home / 'remarks').read_text())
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


@contextlib.contextmanager
def second_tab(page: Browser) -> Iterator[None]:
    """Makes a new tab the one that is used."""
    first = page.ask('GET', '/window')
    page.ask('POST', '/window', {'handle': page.ask('POST', '/window/new', {'type': 'tab'})['handle']})
    try:
        yield
    finally:
        page.ask('DELETE', '/window')
        page.ask('POST', '/window', {'handle': first})


def narrow_profile_in_two_tabs(page: Browser, _: Server) -> list[str]:
    """A profile for variables alone gets in. Tabs share the stand-in, and the browser never gets the token."""
    with own_cluster(page) as home:
        rules = 'namespace "default" { variables { path "app/*" { capabilities = ["read", "list"] } } }'
        (home / 'rules').write_text(rules, encoding='utf-8')
        holdfast(home, 'acl', 'policy', 'apply', 'app', 'rules')
        holdfast(home, 'profile', 'create', '--policy', 'app', '--out', 'dev.json', 'dev')
        holdfast(home, 'var', 'put', 'app/db', 'user=web')
        token = holdfast(home, 'profile', 'show', '--token', profile='dev')
        with served(page, home, 'dev') as link:
            base = link.split('?')[0]
            page.open(link)
            page.element('#who', 'dev')
            page.open(f'{base}access/token/self')
            page.see('stays in the profile')
            own = page.run('return import("/ui/api.js").then(api => api.get("/v1/acl/token/self"))')
            assert token not in json.dumps(own) + page.run('return JSON.stringify(sessionStorage)')
            for address in f'{base}variables/var/app/db', link:
                with second_tab(page):
                    page.open(address)
                    page.element('#who', 'dev')
                    assert page.run('return document.cookie + JSON.stringify(localStorage)') == '{}'
            with second_tab(page):
                page.open(base)
                page.click('#who', 'dev')
                page.click('dialog button', 'Sign out')
                page.see('The servers require a token.')
                page.run(ASK)
                page.until('return window.offers.length === 1')
                assert page.run('return sessionStorage.getItem("holdfast-token")') is None
    return [answer('/v1/', 403)]


def edit_outlives_the_command(page: Browser, _: Server) -> list[str]:
    """An editor gets the stand-in of the next `ui --serve` from the tab that opens its link."""
    with own_cluster(page) as home:
        holdfast(home, 'var', 'put', 'app/db', 'user=web')
        port = '--port', free_address().split(':')[1]
        with contextlib.ExitStack() as first:
            page.open(first.enter_context(served(page, home, 'admin', *port)))
            page.element('#who', 'profile')
            page.run('return import("/ui/dom.js").then(dom => dom.goTo("/ui/variables/var/app/db"))')
            page.click('button', 'Edit')
            page.type('textarea', 'typed')
            with second_tab(page):
                first.close()
        with served(page, home, 'admin', *port) as link:
            page.click('button', 'Save')
            page.see('What you typed is still there')
            with second_tab(page):
                page.open(link)
                page.element('#who', 'profile')
            page.until('return !document.querySelector("dialog")')
            page.click('button', 'Save')
            page.see('holdfast var get app/db')
        assert holdfast(home, 'var', 'get', '--item', 'user', 'app/db') == 'typed'
    return [answer('/v1/', 400, 403, 500), r'net::ERR_']


def tokens_are_not_shared(page: Browser, server: Server) -> None:
    """A tab with a real token answers no other tab."""
    server.open(page, '/ui/')
    page.element('#who', 'Bootstrap')
    # Messages arrive in order, so this answer comes after any that the page gives.
    page.run("""window.echo = new BroadcastChannel('holdfast-stand-in');
        echo.onmessage = ({ data }) => data.isWanted && setTimeout(() => echo.postMessage({ standIn: 'last' }));""")
    page.run(ASK)
    assert page.until('return window.offers.length && window.offers') == ['last']


def leader_dies_during_a_save(page: Browser, _: Server) -> list[str]:
    """The text stays in the editor until it is saved, and a save that was applied is no conflict with itself."""
    with own_cluster(page) as home, contextlib.ExitStack() as stack:
        for name in 'hf2', 'hf3':
            token = holdfast(home, 'join-token', '--server')
            holdfast(home, 'join', token, '--name', name, '--advertise', free_address(), '--dir', f'{home}/{name}')
            server = stack.enter_context(Program(name, home / f'{name}.log'))
            server.start([HOLDFASTD, '-c', home / name / 'holdfastd.toml'])

        def voters() -> list[dict]:
            return [one for one in json.loads(holdfast(home, 'server', 'members', '--json')) if one['voter']]

        until('three voters', lambda: len(voters()) == 3)
        holdfast(home, 'var', 'put', 'app/db', 'user=first', 'host=db-1')
        page.open(stack.enter_context(served(page, home)))
        page.element('#who', 'profile')
        page.run('return import("/ui/dom.js").then(dom => dom.goTo("/ui/variables/var/app/db"))')
        page.click('button', 'Edit')
        page.type('[aria-label="Value of user"]', 'typed')
        name = next(one['name'] for one in voters() if one['leader']).split('.')[0]
        leader = process_of(f'{home}/{name}/holdfastd.toml')
        os.kill(leader, signal.SIGSTOP)
        page.click('button', 'Save')
        page.element('[type=submit][aria-disabled]')
        os.kill(leader, signal.SIGKILL)
        typed = 'return document.querySelector("[aria-label=\'Value of user\']")?.value'
        outcome = 'return !document.querySelector("form") || document.querySelector("form .fault").textContent'
        while page.until(outcome) is not True:
            assert page.run(typed) == 'typed'
            page.click('button', 'Save')
        page.see('holdfast var get app/db')
        saved = json.loads(holdfast(home, 'var', 'get', '--json', 'app/db'))
        assert saved['items'] == {'user': 'typed', 'host': 'db-1'}
    return [answer('/v1/', 409, 429, 500, 502, 503, 504), r'net::ERR_']


def process_of(config: str) -> int:
    """Returns the ID of the process that was started with this file."""
    for path in Path('/proc').glob('[0-9]*/cmdline'):
        with contextlib.suppress(OSError):
            if config.encode() in path.read_bytes().split(b'\0'):
                return int(path.parent.name)
    raise AssertionError(f'nothing runs with {config}')


def sign_in_advice(page: Browser, server: Server) -> None:
    """The dialog says where a token comes from."""
    server.open(page, '/ui/', '')
    page.click('main button', 'Sign in')
    for command in 'holdfast ui --serve', 'holdfast acl token create', 'holdfast acl bootstrap':
        page.element('dialog code', command)
    assert page.run('return document.activeElement.type') == 'password'
    accessibility.check(page, 'sign-in')


TESTS = [ui_serve, narrow_profile_in_two_tabs, edit_outlives_the_command, tokens_are_not_shared,
         leader_dies_during_a_save, sign_in_advice]
