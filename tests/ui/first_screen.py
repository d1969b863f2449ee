"""Browser tests that the overview names the worst problem, also through an agent and over HTTPS."""
import contextlib
import json
import os

import accessibility
import rpc
from browser import Browser
from consul_edits import with_keys
from enrolments import free_address, holdfast, own_cluster
from launcher import HOLDFASTD, Daemon, Program, reserve_port, until
from servers import Server, answer, cluster
from service_health import CRITICAL, PASSING, PROBLEMS, VERDICT, WARNING, check
from services import SECRET, instance, publish, row_has, with_node
from serving import LIVE

OTHER_SECRET = SECRET.replace('abcd', 'abce')
# Notes every state of the overview: its heading, the word in the bar, the state of the list, and whether it has `web`.
RECORD = '''window.states = new Set();
    new MutationObserver(() => queueMicrotask(() => states.add(JSON.stringify([
        document.querySelector('h1').textContent, document.querySelector('#link').textContent,
        document.querySelector('.problems').textContent.includes('Service web has no healthy instance'),
    ])))).observe(document.body, { subtree: true, childList: true, characterData: true });'''


def add_node(server: Server, name: str) -> str:
    """Registers a node with OTHER_SECRET, and returns its ID."""
    with contextlib.closing(rpc.Rpc(server.rpc)) as link:
        return rpc.register(link, [{'Name': name, 'SecretID': OTHER_SECRET}])[0]


def set_down(server: Server, node: str) -> None:
    """Marks the node of `add_node` as down."""
    with contextlib.closing(rpc.Rpc(server.rpc)) as link:
        link.send('Node.UpdateStatus',
                  {'Region': 'global', 'AuthToken': OTHER_SECRET, 'NodeID': node, 'Status': 'down'})
        link.reply()


def no_false_all_clear(page: Browser, _: Server) -> list[str]:
    """A problem stays listed, as out of date, while the servers cannot tell. Nothing is called well meanwhile."""
    with cluster() as (leader, follower, last):
        node = add_node(leader, 'web-03')
        publish(leader, node, [], AuthToken=OTHER_SECRET)
        follower.open(page, '/ui/')
        page.until(f'{VERDICT} === "verdict good"')
        page.run('''const real = fetch;
            window.fetch = (path, options) => window.isBroken && path.includes('silent-nodes')
                ? Promise.resolve(new Response('out of order', { status: 500 })) : real(path, options);
            window.isBroken = true;''')
        page.element('h1', 'The health of the cluster is unknown')
        page.run('window.isBroken = false')
        publish(leader, node, [instance('web', 80, 'refused')], AuthToken=OTHER_SECRET)
        page.element('h1', '1 problem needs attention')
        page.until(LIVE)
        page.run(RECORD)
        leader.child.kill()
        last.child.kill()
        page.element('#link', 'No leader')
        page.element('.findings .note', 'May be out of date')
        accessibility.check(page, 'out-of-date')
        follower.child.kill()
        page.element('#link', 'Not connected')
        states = [json.loads(one) for one in page.run('return [...states]')]
        assert all(is_listed and 'No problem' not in heading for heading, _, is_listed in states), states
        page.open('about:blank')
    return [answer('/v1/', 429, 500, 503), r'net::ERR_']


def no_all_clear_once_the_token_has_ended(page: Browser, _: Server) -> list[str]:
    """The problems do not vanish one by one as the requests are refused."""
    with with_keys(page) as server:
        node = add_node(server, 'web-03')
        publish(server, node, [instance('web', 80, 'refused')], AuthToken=OTHER_SECRET)
        token = server.api('PUT', '/v1/acl/token', {'Name': 'brief', 'Type': 'management'})
        server.open(page, '/ui/', token['SecretID'])
        page.element('h1', '1 problem needs attention')
        page.until(LIVE)
        page.run(RECORD)
        server.api('DELETE', f'/v1/acl/token/{token["AccessorID"]}')
        page.element('.findings .refused', 'Your token has expired or was deleted.')
        assert not any('No problem' in one or 'Healthy' in one for one in page.run('return [...states]'))
        page.open('about:blank')
    return [answer('/v1/', 403)]


def worst_service_first(page: Browser, _: Server) -> None:
    """A dead machine has one row with its instances, and the services that fail are ranked by their share."""
    with with_node(page) as (server, node):
        dead = add_node(server, 'dead')
        spread = [instance(f'app-{number}', 1000 + number) for number in range(22)]
        halves = [instance('half', port, 'refused' * (port == 1)) for port in (1, 2)]
        worst = [instance('worst', port, 'refused' * (port < 19)) for port in range(10, 20)]
        publish(server, node, [*spread, *halves, *worst, instance('thin', 30)])
        thin = [instance('thin', port) for port in (31, 32, 33)]
        publish(server, dead, [*spread, *thin], AuthToken=OTHER_SECRET)
        set_down(server, dead)
        server.open(page, '/ui/')
        page.see('Node dead is down, with 25 instances.')
        page.see('worst: 9 of 10')
        assert page.run(PROBLEMS)[1:] == [
            'mark warn: worst: 9 of 10 instances failing', 'mark warn: half: 1 of 2 instances failing',
            'mark warn: thin: 3 of 4 instances on nodes that are down'], page.run(PROBLEMS)
        page.element('.problems a[href*=thin]', 'Show its instances')

        only_there = [instance(f'only-{number}', 2000 + number) for number in range(22)]
        second = add_node(server, 'also-dead')
        publish(server, second, only_there, AuthToken=OTHER_SECRET)
        set_down(server, second)
        page.see('22 services have no healthy instance: only-0, only-1, only-10 …')
        assert len(page.run(PROBLEMS)) == 5, page.run(PROBLEMS)
        accessibility.check(page, 'ranked')
        page.click('.problems a', 'Show the services')
        page.see('47 of 47 services')
        names = page.run('return [...document.querySelectorAll("tbody a")].map(one => one.textContent)')
        assert names[22:24] == ['worst', 'thin'], names


def check_of_a_machine(page: Browser, _: Server) -> None:
    """A machine's own check is a problem even without services, and its maintenance is none."""
    def report(record: bytes) -> None:
        publish(server, node, [], HoldfastChecks={'Instances': [], 'Node': {'c': record, 'h': []}})

    with with_node(page) as (server, node):
        report(check(CRITICAL, output='disk full'))
        server.open(page, '/ui/')
        page.see('Node web-03: its check app is critical.')
        page.click('.problems a', 'Show the output')
        row_has(page, 'this node', 'disk full')
        page.element('.title .mark.bad', 'check critical')
        page.click('nav a', 'Nodes')
        page.click('.chip', 'Check fails')
        page.element('.v-row .mark.bad', 'check critical')
        accessibility.check(page, 'node-check')
        report(check(WARNING))
        page.element('.v-row .mark.warn', 'check warning')
        report(check(CRITICAL, 'maintenance'))
        page.click('.chip', 'All')
        page.element('.v-row .mark.planned', 'maintenance')
        page.click('nav a', 'Overview')
        page.until(f'{VERDICT} === "verdict good"')


def columns_of_services(page: Browser, _: Server) -> None:
    """Each instance is in one column, and a long output leaves the other columns their width."""
    with with_node(page) as (server, node):
        rows = [instance('web', port, Tags=['canary']) for port in (80, 81)]
        publish(server, node, rows, HoldfastChecks={'Instances': [check(PASSING), check(WARNING, output='slow ' * 80)]})
        server.open(page, '/ui/services')
        row_has(page, 'web', '\t1\t1\t0\t0\t')
        page.click('tbody a', 'web')
        row_has(page, ':81', 'slow')
        lines = page.run('''return [...document.querySelectorAll('tbody th a, tbody .tag')]
            .map(one => Math.round(one.getBoundingClientRect().height / 20))''')
        assert set(lines) == {1}, lines
        accessibility.check(page, 'long-output')


def like_consul_dev(page: Browser, _: Server) -> list[str]:
    """Under `agent -dev`, the page speaks of an agent, lists the service consul, and explains bad flags."""
    with contextlib.ExitStack() as stack:
        http, server = reserve_port(stack), reserve_port(stack)
        agent = Daemon('agent')
        stack.callback(agent.stop)
        agent.start([HOLDFASTD, 'agent', '-dev', '-node=dev', f'-http-port={http}', f'-server-port={server}',
                     '-dns-port=-1'])
        agent.await_log(rf'listening: .*consul=127.0.0.1:{http}')
        stack.callback(page.open, 'about:blank')
        page.open(f'http://127.0.0.1:{http}/')
        page.until(f'{VERDICT} === "verdict good"')
        assert 'This agent' in page.text() and 'relay' not in page.text(), page.text()
        page.click('nav a', 'Services')
        row_has(page, 'consul', 'healthy')
        page.click('tbody a', 'consul')
        row_has(page, f'127.0.0.1:{server}', 'passing')
        accessibility.check(page, 'servers-service')
        page.click('nav a', 'Keys')
        page.click('a', 'New key')
        page.type('[name=key]', 'a')
        for flags in '18446744073709551616', '-1':
            page.type('[name=flags]', flags)
            page.click('button', 'Create')
            page.element('.fault', 'The flags must be a whole number from 0 to 18446744073709551615.')
        page.type('[name=flags]', '18446744073709551615')
        page.click('button', 'Create')
        page.element('.facts dd', '18446744073709551615')
    return [answer('/v1/', 500, 503)]


def over_https_and_through_an_agent(page: Browser, _: Server) -> None:
    """The link of `holdfast ui` leads to HTTPS on port 4646. An agent's page follows what is saved there, and saves."""
    host = f'127.46.{os.getpid() >> 8 & 255}.{os.getpid() & 255}'
    with own_cluster(page, host) as home, Program('web-1', home / 'agent.log') as agent:
        token = holdfast(home, 'join-token', '--agent')
        holdfast(home, 'join', token, '--name', 'web-1', '--advertise', free_address(), '--dir', f'{home}/web')
        agent.start([HOLDFASTD, '-c', home / 'web/relay.toml', '--set', 'listen.consul=127.0.0.1:0',
                     '--set', 'listen.dns=127.0.0.1:0'])
        at_agent = f'http://{agent.await_log(r"listening: rpc=[^ ]+ http=([^ ]+)")[1]}/ui/'
        holdfast(home, 'var', 'put', 'app/db', 'user=first')
        until('the node', lambda: 'ready' in holdfast(home, 'node', 'list'))
        assert (link := holdfast(home, 'ui')).startswith(f'https://{host}:4646/ui/'), link
        secret = holdfast(home, 'profile', 'show', '--token')
        for address, role, before in (link, 'server', 'first'), (at_agent, 'agent', 'server'):
            page.begin(f'sessionStorage.setItem("holdfast-token", "{secret * (role == "agent")}")')
            page.open(address)
            page.begin('')
            page.element('h2', f'This {role}')
            page.until(f'{VERDICT} === "verdict good"')
            page.until(LIVE)
            page.click('nav a', 'Variables')
            page.click('.tree button', 'app/')
            page.click('.tree a', 'db')
            page.click('button', 'Edit')
            assert page.run('return document.querySelector("textarea").value') == before
            page.type('textarea', role)
            page.click('button', 'Save')
            page.see('holdfast var get app/db')
            assert holdfast(home, 'var', 'get', '--item', 'user', 'app/db') == role
        page.open('about:blank')


TESTS = [no_false_all_clear, no_all_clear_once_the_token_has_ended, worst_service_first, check_of_a_machine,
         columns_of_services, like_consul_dev, over_https_and_through_an_agent]
