"""Browser tests that the overview and the views of services tell failures, warnings and maintenance apart."""
import json

import accessibility
import rpc
from browser import Browser
from servers import Server, answer
from services import MARKUP, SECRET, instance, publish, row_has, with_node

VERDICT = 'return document.querySelector(".verdict")?.className'
PROBLEMS = 'return [...document.querySelectorAll(".problems .mark")].map(one => `${one.className}: ${one.textContent}`)'
MARKS = 'return [...document.querySelectorAll("table .mark")].map(one => [one.classList[1], one.innerText])'
PASSING, WARNING, CRITICAL = range(3)


def check(status: int, kind: str = 'http', output: str = '') -> bytes:
    """Returns the packed record of a check."""
    return rpc.pack(['', 'app', 0, kind, '', status, output])


def publish_mixed(server: Server, node: str) -> None:
    """Publishes a service without a healthy instance, one with an instance in each state, and one in maintenance."""
    rows = [
        (instance('payments', 1, 'refused', Namespace='shop'), check(CRITICAL)),
        (instance('payments', 2, 'refused', Namespace='shop'), check(CRITICAL)),
        (instance('web', 8080), check(PASSING)),
        (instance('web', 8081), check(WARNING, output='slow\nvery')),
        (instance('web', 8082, 'refused'), check(CRITICAL)),
        (instance('web', 8083, 'in maintenance: upgrade'), check(CRITICAL, 'maintenance')),
        (instance('batch', 9000, 'in maintenance'), check(CRITICAL, 'maintenance')),
        (instance('cache', 6379), check(WARNING)),
    ]
    publish(server, node, [row for row, _ in rows], HoldfastChecks={'Instances': [packed for _, packed in rows]})


def overview_of_services(page: Browser, _: Server) -> list[str]:
    """The overview is green only while every service is known to be well."""
    with with_node(page) as (server, node):
        publish(server, node, [instance('web', 8080)])
        server.open(page, '/ui/')
        page.until(f'{VERDICT} === "verdict good"')
        page.see('1 service: 1 instance gets traffic.')
        publish_mixed(server, node)
        link = rpc.Rpc(server.rpc)
        lost, = rpc.register(link, [{'Name': 'lost', 'SecretID': SECRET.replace('abcd', 'abce'), 'Status': 'down'}])
        link.close()
        page.see('6 problems need attention')
        assert page.run(VERDICT) == 'verdict bad'
        assert page.run(PROBLEMS) == [
            'mark bad: Service payments in shop has no healthy instance.', 'mark warn: Node lost is down.',
            'mark warn: Service batch has no healthy instance.', 'mark warn: web: 1 of 4 instances failing',
            'mark warn: web: 1 of 4 instances with a warning',
            'mark warn: cache: 1 of 1 instance with a warning'], page.run(PROBLEMS)
        accessibility.check(page, 'overview')
        page.click('.problems a', 'Show its instances')
        page.see('holdfast service info --namespace shop payments')
        server.open(page, '/ui/')
        page.click('.problems a[href$=failing]')
        page.see('1 of 4 instances')

        # This token cannot see that payments is down.
        server.api('PUT', f'/v1/node/{lost}/purge')
        publish(server, node, [instance('web', 8080), instance('payments', 1, 'refused', Namespace='shop')])
        rules = 'namespace "default" { policy = "read" }\nnode { policy = "read" }\noperator { policy = "read" }'
        server.open(page, '/ui/', server.token_with('narrow', rules)['SecretID'])
        page.see('No problem that you can see')
        page.see('are not counted')
        assert 'good' not in page.run(VERDICT) and 'payments' not in page.text()

        publish(server, node, [instance(f'down-{number}', 1000 + number, 'refused') for number in range(23)])
        page.see('3 more services have no healthy instance.')
    return [answer('/v1/', 403)]


def states_and_filters(page: Browser, _: Server) -> None:
    """A warning is not passing, a maintenance is not red, and each has a filter that stays in the address."""
    with with_node(page) as (server, node):
        publish_mixed(server, node)
        server.open(page, '/ui/services')
        page.see('3 of 3 services')
        assert page.run(MARKS) == [['planned', 'maintenance'], ['warn', 'warning'], ['warn', 'degraded']]
        accessibility.check(page, 'services')
        page.click('tbody a', 'web')
        page.see('4 of 4 instances')
        instances = [['bad', 'failing'], ['warn', 'warning'], ['planned', 'maintenance'], ['good', 'passing']]
        assert page.run(MARKS)[:4] == instances, page.run(MARKS)
        assert [kind for kind, _ in page.run(MARKS)].count('bad') == 2, 'the failing instance and its check'
        row_has(page, ':8081', 'slow\nvery')
        accessibility.check(page, 'instances')
        for title, port in ('Warning', ':8081'), ('Maintenance', ':8083'), ('Failing', ':8082'):
            page.click('.chip', title)
            page.see('1 of 4 instances')
            assert port in page.text() and ':8080' not in page.text()
        server.open(page, page.run('return location.pathname + location.search'))
        page.element('.chip[aria-pressed=true]', 'Failing')
        page.see('1 of 4 instances')
        server.open(page, '/ui/services/web?state=constructor')
        page.see('4 of 4 instances')


def id_and_metadata(page: Browser, _: Server) -> None:
    """An instance has the ID that the user gave it, and its metadata is text that the search finds."""
    server = Server(consul=True)
    try:
        for given, port, meta in ('web-blue', 80, {'version': '1.4.2', 'note': MARKUP}), ('web-green', 81, {}):
            service = {'ID': given, 'Service': 'web', 'Port': port, 'Meta': meta}
            body = {'Node': 'lb', 'Address': 'lb.example', 'Service': service}
            server.consul('PUT', '/v1/catalog/register', json.dumps(body).encode())
        server.open(page, '/ui/services/web')
        row_has(page, '\tweb-blue\t', 'version=1.4.2')
        row_has(page, '\tweb-blue\t', MARKUP)
        assert page.run('return document.querySelectorAll("main img").length') == 0
        accessibility.check(page, 'metadata')
        for wanted, port in ('1.4.2', ':80'), ('green', ':81'):
            page.type('input[type=search]', wanted)
            page.see('1 of 2 instances')
            row_has(page, 'lb.example', port)
        page.click('tbody a', 'lb')
        row_has(page, 'web-green', 'Remove …')
        accessibility.check(page, 'node')
    finally:
        page.open('about:blank')
        server.stop()


TESTS = [overview_of_services, states_and_filters, id_and_metadata]
