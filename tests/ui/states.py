"""Browser tests that put every view into every state, and check that it claims no more than it knows."""
import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass

import rpc
import services
from browser import Browser
from launcher import until
from servers import Server, answer, cluster

NARROW = '''namespace "default" { variables { path "other/*" { capabilities = ["read", "list"] } } }'''
# What only current and complete data justifies.
CLAIMS = r'Live|Healthy$|(?<!was )(?<!un)\b(healthy|passing)\b|Nobody holds|No \w+ yet|None yet|No (keys|sessions)\.'
# What not even old or partial data justifies, where there is none.
NUMBERS = r'All 0|\b0 (of|shown|found)\b'
PANELS = '''return [...document.querySelectorAll(".panel")]
    .filter(one => one.checkVisibility()).map(one => one.dataset.state)'''
# While `window.outage` is set, requests for data hang or fail. Those with which the page starts pass.
OUTAGE = '''const real = fetch;
    window.fetch = (path, options) => {
        if (!window.outage || /holdfast.health$|[?]stale/.test(path)) return real(path, options);
        if (window.outage === 'fails') return Promise.resolve(new Response('out of order', { status: 500 }));
        return new Promise((_, reject) => options.signal.addEventListener('abort', reject));
    };'''


@dataclass
class View:
    """A view, a text of its data, and its word in the bar and a text for the token NARROW."""

    path: str
    data: str
    narrow_word: str
    narrow_text: str
    needs_leader: bool = True


def seed(leader: Server) -> list[View]:
    """Gives every view some data, and returns the views."""
    link = rpc.Rpc(leader.rpc)
    node, = rpc.register(link, [{'Name': 'web-03', 'SecretID': services.SECRET}])
    link.close()
    services.publish(leader, node, [services.instance('shop', 8080)])
    leader.put('app/db', {'the-item': 'v'})
    leader.put('app/gone', {'k': 'v'})
    leader.api('DELETE', '/v1/var/app/gone')
    leader.api('PUT', '/v1/var/nightly?lock-acquire&owner=the-holder', {'Lock': {'TTL': '10m'}})
    session = leader.consul('PUT', '/v1/session/create', b'{"Name": "patroni", "TTL": "10m"}')['ID']
    leader.consul('PUT', f'/v1/kv/pg/leader?acquire={session}', b'pg-1')
    leader.consul('PUT', '/v1/kv/old/key', b'v')
    leader.consul('DELETE', '/v1/kv/old/key')
    other = leader.token_with('watcher', 'node { policy = "read" }')['AccessorID']
    return [
        View('/ui/', 'Stable for', 'Partial', 'operator:read'),
        View('/ui/clients', '1 of 1 node', 'Refused', 'node:read'),
        View(f'/ui/clients/{node}', ':8080', 'Refused', 'node:read'),
        View('/ui/services', '1 of 1 service', 'Refused', 'read-job'),
        View('/ui/services/shop', ':8080', 'Refused', 'read-job'),
        View('/ui/variables', 'app/', 'Partial', 'No variables that you may see.'),
        View('/ui/variables/var/app/db', 'the-item', 'Partial', 'variables:read for app/db'),
        View('/ui/variables/deleted', 'app/gone', 'Partial', 'No deleted variables that you may see.'),
        View('/ui/locks', 'the-holder', 'Partial', 'No locks that you may see.'),
        View('/ui/consul', 'pg/', 'Partial', 'No keys that you may see.'),
        View('/ui/consul?key=pg/leader', 'Times acquired', 'Partial', 'No sessions that you may see.'),
        View('/ui/consul?deleted=', 'old/key', 'Partial', 'No deleted keys that you may see.'),
        View('/ui/events', 'Policy written', 'Refused', 'node:read'),
        View('/ui/load', 'By calls', 'Refused', 'operator:read', needs_leader=False),
        View('/ui/access', 'watcher', 'Partial', 'only the policies that your token has'),
        View(f'/ui/access/token/{other}', 'Accessor ID', 'Refused', 'management token'),
        View('/ui/access/policy/watcher', 'Rules', 'Refused', 'management token'),
    ]


def tour(page: Browser, views: list[View]) -> Iterator[View]:
    """Goes to each view as a link does."""
    page.until('return document.querySelector("main h1")')
    for view in views:
        page.run('return import("/ui/dom.js").then(dom => dom.goTo(arguments[0]))', view.path)
        yield view


def expect(page: Browser, word: str, states: set[str], text: str, forbidden: str = '') -> None:
    """Waits for a word in the bar, for panels in only these states and for a text. Then checks what is not said."""
    def look() -> str:
        found, said, shown = page.run(
            f'return [(() => {{ {PANELS} }})(), document.querySelector("#link").textContent, document.body.innerText]')
        is_settled = found and set(found) <= states and ('Loading' in word or 'Loading' not in shown)
        return shown if is_settled and said == word and text in shown else ''

    try:
        shown = until('a state', look)
    except AssertionError:
        raise AssertionError(f'not {word}, {states}, {text!r}, but {page.run(PANELS)}: {page.text()}') from None
    claim = forbidden and re.search(forbidden, shown, re.MULTILINE)
    assert not claim, (claim, shown)


def without_data(page: Browser, server: Server, views: list[View]) -> None:
    """Requests hang, then fail. A view recovers by itself, and keeps its data as stale when they fail again."""
    server.open(page, '/ui/', script=f'window.outage = "hangs"; {OUTAGE}')
    for view in tour(page, views):
        expect(page, 'Loading …', {'loading'}, 'Loading …', f'{CLAIMS}|{NUMBERS}|{re.escape(view.data)}')
    server.open(page, '/ui/', script=f'window.outage = "fails"; {OUTAGE}')
    for _ in tour(page, views):
        expect(page, 'Not loaded', {'failed'}, 'out of order', f'{CLAIMS}|{NUMBERS}')
    for view in tour(page, [one for one in views if one.path == '/ui/services']):
        page.run('window.outage = ""')
        expect(page, 'Live', {'live'}, view.data)
        page.run('window.outage = "fails"')
        services.publish(server, server.api('GET', '/v1/nodes')[0]['ID'], [services.instance('shop', 8080, Tags=['t'])])
        expect(page, 'Out of date', {'stale'}, 'was healthy', CLAIMS)


def with_few_rights(page: Browser, leader: Server, views: list[View]) -> None:
    """A narrow token is told what it does not see. Once it is deleted, it is told that."""
    token = leader.token_with('narrow', NARROW)
    leader.open(page, '/ui/', token['SecretID'])
    for view in tour(page, views):
        states = {'refused'} if view.narrow_word == 'Refused' else {'partial', 'refused', 'live'}
        expect(page, view.narrow_word, states, view.narrow_text, f'{CLAIMS}|{NUMBERS}')
    leader.api('DELETE', f'/v1/acl/token/{token["AccessorID"]}')
    for view in tour(page, views):
        # The metrics of the overview need no token.
        word, states = ('Partial', {'refused', 'live'}) if view.path == '/ui/' else ('Refused', {'refused'})
        expect(page, word, states, 'Your token has expired or was deleted.', f'{CLAIMS}|{NUMBERS}')


def sign_in_without_leader(page: Browser, server: Server, secret: str) -> None:
    """A known token signs in. Neither an unknown one nor a link is called invalid, since nobody can tell."""
    server.open(page, f'/ui/?ott={secret}', '')
    page.see('The link cannot be used while the servers are unavailable.')
    page.type('dialog input', '00000000-0000-0000-0000-000000000000')
    page.click('dialog button', 'Sign in')
    page.see('cannot be checked without a leader')
    page.type('dialog input', server.token)
    page.click('dialog button', 'Sign in')
    page.see('Bootstrap Token')


def every_state(page: Browser, _: Server) -> list[str]:
    """Loading, failed, refused, partial, live, stale without a leader, and without a server."""
    with cluster(consul=True) as (leader, follower, last):
        views = seed(leader)
        without_data(page, leader, views)
        with_few_rights(page, leader, views)
        secret = leader.api('PUT', '/v1/acl/token/onetime', {})['OneTimeToken']['OneTimeSecretID']
        follower.open(page, '/ui/')
        for view in tour(page, views):
            expect(page, 'Live', {'live'}, view.data, 'May be|was healthy')

        # A view that is open when the leader goes notices it, although its query still waits, and recovers.
        for _view in tour(page, [one for one in views if one.path == '/ui/services']):
            expect(page, 'Live', {'live'}, 'healthy')
        for sent, word, state in ((signal.SIGSTOP, 'No leader', 'stale'), (signal.SIGCONT, 'Live', 'live')):
            for one in (leader, last):
                one.child.send_signal(sent)
            expect(page, word, {state}, 'healthy', 'was healthy' if state == 'live' else CLAIMS)
        # A server that freezes keeps its connections open.
        for sent, word in ((signal.SIGSTOP, 'No answer yet'), (signal.SIGCONT, 'Live')):
            follower.child.send_signal(sent)
            expect(page, word, {'live'}, 'healthy')
        leader.child.kill()
        last.child.kill()
        expect(page, 'No leader', {'stale'}, 'was healthy', CLAIMS)
        sign_in_without_leader(page, follower, secret)
        for view in tour(page, views):
            state, note = ('stale', 'May be out of date') if view.needs_leader else ('partial', 'May be incomplete')
            expect(page, 'No leader', {state}, view.data, CLAIMS)
            assert note in page.text() and 'knows no leader' in page.text()

        follower.child.kill()
        expect(page, 'Not connected', {'stale'}, views[-1].data, CLAIMS)
        for _view in tour(page, views):
            expect(page, 'Not connected', {'stale', 'failed'}, 'does not answer', f'{CLAIMS}|{NUMBERS}')
        page.open('about:blank')
    return [answer('/v1/', 403, 429, 500, 503), r'/v1/\S* - Failed to load resource: net::ERR_']


TESTS = [every_state]
