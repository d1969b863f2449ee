"""Browser tests of services, and of draining and removing a node."""
import contextlib
import json

import rpc
from servers import Server, answer

MARKUP = '<img src=x onerror="document.title=\'broken out\'">'
ROW = '[...document.querySelectorAll("tbody tr")].find(row => row.innerText.includes(arguments[0]))?.innerText'
SECRET = '5ec7e700-0001-0002-0003-00000000abcd'


def instance(name, port, reason='', **more):
    """An instance to publish; it fails if it has a reason."""
    return {'Name': name, 'Address': '127.0.0.7', 'Port': port, 'Passing': not reason, 'Reason': reason, **more}


def publish(server, node, instances, **more):
    """Replaces the instances of a node that registered with SECRET."""
    link = rpc.Rpc(server.rpc)
    link.send('Holdfast.ServicePublish', {
        'Region': 'global', 'AuthToken': SECRET, 'NodeID': node, 'ServiceToken': server.token, 'Services': instances,
        **more})
    refused = link.reply()['Refused']
    link.close()
    assert not refused, refused


@contextlib.contextmanager
def with_node(page):
    """A server with ACLs, the namespace shop, and the node web-03. Yields the server and the node's ID."""
    server = Server(acl=True)
    try:
        server.api('PUT', '/v1/namespace/shop', {'Name': 'shop'})
        link = rpc.Rpc(server.rpc)
        node, = rpc.register(link, [{'Name': 'web-03', 'SecretID': SECRET}])
        link.close()
        yield server, node
    finally:
        page.open('about:blank')
        server.stop()


def row_has(page, row, text):
    """Waits until the table row that contains `row` contains `text`."""
    page.until(f'return {ROW}?.includes(arguments[1])', row, text)


def services(page, _):
    """The views follow changes, show text from nodes as text, and link services and nodes across namespaces."""
    with with_node(page) as (server, node):
        server.open(page, '/ui/services')
        page.see('No services in the namespace default.')
        cart = instance('cart', 9000, Namespace='shop')
        publish(server, node, [instance('web', 8080, Tags=[MARKUP]), instance('web', 8081, MARKUP), cart])
        row_has(page, MARKUP, 'degraded')
        page.click('tbody a', 'web')
        row_has(page, ':8081', MARKUP)
        row_has(page, ':8081', 'failing')
        assert page.run('return document.querySelectorAll("main img").length') == 0
        publish(server, node, [instance('web', 8080), instance('web', 8081), cart])
        row_has(page, ':8081', 'passing')
        page.type('input[type=search]', '8080')
        page.see('1 of 2 instances')
        page.click('tbody a', 'web-03')
        page.click('tbody a', 'cart')
        page.see('holdfast service info --namespace shop cart')
        row_has(page, ':9000', 'passing')
        server.open(page, '/ui/services/a%3Bb')
        page.see('has no service of this name')
        assert 'From a shell' not in page.text()
        server.open(page, '/ui/events')
        page.see('Instance available')


def checks(page, _):
    """The views of a service and of its node show each check and the agent's conditions, as text."""
    def packed(*records):
        return b''.join(rpc.pack(['', name, 0, 'http', 'http://a/' + name, *result]) for name, *result in records)

    with with_node(page) as (server, node):
        condition = {'Name': 'reload_refused', 'Severity': 'notice', 'Cause': 'a typo', 'Remedy': 'correct it'}
        publish(server, node, [instance('web', 8080)], HoldfastChecks={
            'Instances': [packed(('app', 0, ''), ('db', 1, MARKUP))],
            'Node': {'c': packed(('disk', 0, '')), 'h': [condition]}})
        rows = ('http://a/db', MARKUP), ('http://a/db', 'warning'), ('http://a/disk', 'passing'), ('a typo', 'notice')
        for path in '/ui/services/web', f'/ui/clients/{node}':
            server.open(page, path)
            for row, text in rows:
                row_has(page, row, text)
            assert page.run('return document.querySelectorAll("main img").length') == 0


def services_with_a_narrow_token(page, _):
    """A token sees the services of its own namespace only, and is told the permission that it lacks elsewhere."""
    with with_node(page) as (server, node):
        publish(server, node, [instance('web', 8080), instance('cart', 9000, Namespace='shop')])
        rules = 'namespace "shop" { capabilities = ["read-job"] }\nnode { policy = "read" }'
        token = server.token_with('shop', rules)['SecretID']
        server.open(page, '/ui/services', token)
        row_has(page, 'cart', 'healthy')
        server.open(page, '/ui/services?namespace=default', token)
        page.see('lacks the permission read-job')
        server.open(page, f'/ui/clients/{node}', token)
        page.see(':9000')
        assert ':8080' not in page.text()
        page.click('button', 'Remove …')
        page.click('dialog button', 'Remove')
        page.see('lacks the permission node:write')
    return [answer('/v1/', 403)]


def drain_and_remove(page, _):
    """A drain unlists the node's services until it is cancelled. Nothing changes without confirmation."""
    with with_node(page) as (server, node):
        publish(server, node, [instance('web', 8080)])
        server.open(page, f'/ui/clients/{node}')
        page.click('button', 'Drain …')
        page.click('dialog button', 'Drain')
        row_has(page, ':8080', 'draining')
        page.see('complete')
        assert not server.api('GET', '/v1/service/web')
        page.click('button', 'Cancel drain …')
        page.click('dialog button', 'Cancel drain')
        row_has(page, ':8080', 'passing')
        page.click('button', 'Remove …')
        page.see('registers again')
        page.click('dialog button', 'Cancel')
        assert len(server.api('GET', '/v1/nodes')) == 1
        page.click('button', 'Remove …')
        page.click('dialog button', 'Remove')
        page.see('No nodes yet.')
        assert not server.api('GET', '/v1/services')
    return [answer('/v1/node/', 404), answer('/v1/holdfast/heartbeat/', 404)]


def without_an_agent(page, _):
    """A node without an agent is shown as such, and its instances can be removed one by one."""
    server = Server(consul=True)
    try:
        for name, port in ('db', 5432), ('cache', 6379):
            body = {'Node': 'rds', 'Address': 'db.example', 'Service': {'Service': name, 'Port': port}}
            server.consul('PUT', '/v1/catalog/register', json.dumps(body).encode())
        server.open(page, '/ui/services/db')
        row_has(page, 'db.example:5432', 'passing')
        page.click('tbody a', 'rds')
        row_has(page, ':6379', 'Remove …')
        assert 'Last heartbeat' not in page.text()
        page.click('tbody button', 'Remove …')
        page.see('Remove cache at db.example:6379?')
        page.click('dialog button', 'Remove')
        page.until('return !document.querySelector("main").innerText.includes(":6379")')
        assert not server.api('GET', '/v1/service/cache') and ':5432' in page.text()
        page.run('''const real = fetch;
            window.fetch = async (path, options) => options?.method !== 'DELETE' ? real(path, options)
                : new Response('Permission denied: without ACLs, use loopback', {status: 403});''')
        page.click('tbody button', 'Remove …')
        page.click('dialog button', 'Remove')
        page.see('use loopback')
    finally:
        page.open('about:blank')
        server.stop()


TESTS = [services, checks, services_with_a_narrow_token, drain_and_remove, without_an_agent]
