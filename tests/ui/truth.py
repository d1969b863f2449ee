"""Browser tests that the page's statements and links are true."""
import accessibility
import rpc
from browser import Browser
from history import items
from launcher import until
from servers import Server, answer
from service_health import CRITICAL, MARKS, PASSING, check
from services import SECRET, instance, publish, row_has, with_node
from unsaved import edit, rules

WRITTEN = 'return document.querySelector(".detail .content p")?.innerText.match(/at index \\d+/)?.[0]'
SINCE = 'return [...document.querySelectorAll(".facts div")].find(one => one.innerText.startsWith("Up since"))'


def links_lead_to_what_they_count(page: Browser, _: Server) -> None:
    """The overview names a degraded service in any namespace, and no earlier search hides what it points to."""
    with with_node(page) as (server, node):
        rows = [instance('cart', port, '503' * (port == 3), Namespace='shop') for port in (1, 2, 3)]
        checks = [check(PASSING), check(PASSING), check(CRITICAL, output='503\npool is empty')]
        publish(server, node, rows, HoldfastChecks={'Instances': checks})
        link = rpc.Rpc(server.rpc)
        rpc.register(link, [{'Name': 'lost', 'SecretID': SECRET.replace('abcd', 'abce'), 'Status': 'down'}])
        link.close()
        server.open(page, '/ui/clients')
        page.type('input[type=search]', 'web')
        page.click('nav a', 'Overview')
        page.click('.problems a[href*=down]')
        page.element('.v-row a', 'lost')
        page.click('nav a', 'Overview')
        page.see('cart: 1 of 3 instances failing in shop')
        page.click('.problems a', 'Show the output')
        page.see('1 of 3 instances')
        row_has(page, ':3', '503\npool is empty')
        accessibility.check(page, 'failing')


def checks_of_a_dead_machine(page: Browser, _: Server) -> None:
    """What a machine reported before it died is not green."""
    with with_node(page) as (server, node):
        checks = {'Instances': [check(PASSING)], 'Node': {'c': check(PASSING), 'h': []}}
        publish(server, node, [instance('web', 80)], HoldfastChecks=checks)
        link = rpc.Rpc(server.rpc)
        link.send('Node.UpdateStatus', {'Region': 'global', 'AuthToken': SECRET, 'NodeID': node, 'Status': 'down'})
        link.reply()
        link.close()
        for path in '/ui/services/web', f'/ui/clients/{node}':
            server.open(page, path)
            page.until('return document.body.innerText.split("unknown, last passing").length === 3')
            assert 'good' not in [kind for kind, _ in page.run(MARKS)]


def locked_variable(page: Browser, server: Server) -> list[str]:
    """Taking a lock is no write, and a refusal names the lock also to a token that cannot see it."""
    index = server.put('truth/locked', {'k': '1'})['ModifyIndex']
    token = server.token_with('editor', rules('"read", "write", "list", "destroy"'))['SecretID']
    lock = server.api('PUT', '/v1/var/truth/locked?lock-acquire&keep-items', {'Lock': {'TTL': '10m'}})['Lock']
    server.open(page, '/ui/variables/var/truth/locked', token)
    page.see('by token')
    assert page.run(WRITTEN) == f'at index {index}'
    page.click('button', 'Delete …')
    page.see('You cannot bring it back')
    page.click('dialog button', 'Delete')
    page.element('dialog .fault', 'It is locked')
    edit(page, server, 'truth/locked', token)
    page.click('button', 'Save')
    page.element('.fault', 'It is locked')
    server.api('PUT', '/v1/var/truth/locked?lock-release', {'Lock': {'ID': lock['ID']}})
    page.click('button', 'Save')
    page.see('holdfast var get')
    assert items(server, 'truth/locked') == {'k': 'typed'}
    return [answer('/v1/var/truth/locked', 409)]


def drained_node(page: Browser, _: Server) -> None:
    """A drain does not restart "Up since", and the node is listed under "Draining" after it has ended."""
    with with_node(page) as (server, node):
        server.open(page, f'/ui/clients/{node}')
        before = page.until(f'{SINCE}?.innerText').split('(')[0]
        registered = server.api('GET', f'/v1/node/{node}')['StatusUpdatedAt']
        page.until('return Date.now() / 1000 > arguments[0] + 2', registered)
        page.click('nav a', 'Nodes')
        page.click('.chip', 'Draining')
        page.see('0 of 1 node')
        server.api('PUT', f'/v1/node/{node}/drain', {'DrainSpec': {'Deadline': 0}})
        until('the end', lambda: not server.api('GET', f'/v1/node/{node}')['Drain'])
        page.element('.v-row', 'drained')
        page.ask('POST', '/refresh', {})
        page.element('.v-row', 'drained')
        accessibility.check(page, 'nodes')
        page.click('.v-row a', 'web-03')
        assert page.until(f'{SINCE}?.innerText').split('(')[0] == before


TESTS = [links_lead_to_what_they_count, checks_of_a_dead_machine, locked_variable, drained_node]
