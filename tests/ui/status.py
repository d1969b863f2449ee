"""Browser tests that the page states only what it knows, at a follower and while servers are down."""
import contextlib
import socket

import rpc
from launcher import until
from servers import answer, cluster

VERDICT = 'return document.querySelector(".verdict").textContent'
ROW = '[...document.querySelectorAll("tbody tr")].find(row => row.innerText.includes(arguments[0]))?.innerText'
FACT = '[...document.querySelectorAll("dt")].find(one => one.textContent === arguments[0])?.nextSibling.textContent'
# Answers in place of a server that has two links, and reports one of them as a condition too.
SITES = '''const real = fetch;
const Links = [{Name: 'dc2', Status: 'up', RoundTrip: 52e6, Fault: ''},
    {Name: 'dc3', Status: 'down', RoundTrip: 0, Fault: '<b>no server answers</b>'}];
const Conditions = [{Name: 'site_unreachable', Severity: 'degraded', Cause: 'dc3 is silent', Remedy: 'look there'}];
window.fetch = async (path, options) => path.endsWith('/holdfast/sites') ? Response.json({Name: 'dc1', Links})
    : path.endsWith('/health/servers') ? Response.json({Servers: [{Name: 's1', Conditions}]}) : real(path, options);'''


@contextlib.contextmanager
def lock_waiter(server, path):
    """Keeps a request waiting for a lock."""
    host, port = server.http.rsplit(':', 1)
    body = '{"Lock":{"TTL":"10m"}}'
    with socket.create_connection((host, int(port)), 20) as waiter:
        waiter.sendall(f'PUT /v1/var/{path}?lock-acquire&wait=4m HTTP/1.1\r\nHost: {server.http}\r\n'
                       f'X-Nomad-Token: {server.token}\r\nContent-Length: {len(body)}\r\n\r\n{body}'.encode())
        yield


def at_a_follower(page, _):
    """A follower shows the lock waiters and the nodes, although only the leader has their queues and heartbeats."""
    with cluster() as (leader, follower, _):
        narrow = leader.token_with('narrow', 'namespace "default" { policy = "read" }')['SecretID']
        leader.api('PUT', '/v1/var/wanted?lock-acquire', {'Lock': {'TTL': '10m'}})
        with lock_waiter(leader, 'wanted'), lock_waiter(follower, 'wanted'):
            follower.open(page, '/ui/locks')
            page.see('1 lock, 2 waiting')
            page.click('nav a', 'Overview')
            page.until(f'return {FACT} === "2"', 'Lock waiters')

            link = rpc.Rpc(leader.rpc)
            rpc.register(link, [{'Name': 'a'}, {'Name': 'b'}, {'Name': 'c', 'Status': 'initializing'}])
            link.close()
            follower.open(page, '/ui/', narrow)
            page.until('return /Nodes: 2 up, 1 down/.test(document.querySelector(".plot:last-child svg")?.ariaLabel)')
            page.see('1 node is down.')
            assert page.run(f'return {FACT}', 'Lock waiters') == 'unknown'
        page.open('about:blank')
    return [answer('/v1/', 403)]


def servers_down(page, _):
    """The page claims neither health nor a permission that no server has confirmed."""
    with cluster() as (leader, follower, last):
        narrow = leader.token_with('narrow', 'namespace "default" { policy = "read" }')
        leader.open(page, '/ui/')
        page.see('Healthy')
        last.child.kill()
        page.until(f'return {ROW}?.includes("failed")', last.rpc)
        row = page.run(f'return {ROW}', last.rpc)
        assert row.endswith('not stable'), row

        leader.open(page, '/ui/', narrow['SecretID'])
        page.see('The health of the cluster is unknown')
        leader.open(page, f'/ui/access/token/{narrow["AccessorID"]}')
        page.see('Permissions')
        follower.child.kill()
        until('no leader', lambda: leader.api('GET', '/v1/holdfast/health')['Status'] == 'unavailable')
        page.click('button', 'Check')
        page.see('Manage tokens and policies')
        verdicts = page.run('return document.querySelector(".check-token tbody").innerText')
        assert 'unknown' in verdicts and 'permitted' not in verdicts, verdicts

        leader.open(page, '/ui/', narrow['SecretID'])
        page.see('is unavailable')
        assert 'attention' in page.run(VERDICT)
        page.open('about:blank')
    return [answer('/v1/', 403, 429, 500, 503, 504)]


def permitted(page, server):
    """The answers to requests that can change nothing, the 500 for an unknown node among them, count as permitted."""
    server.open(page, '/ui/access/token/self')
    page.click('button', 'Check')
    page.see('Manage tokens and policies')
    verdicts = page.run('return [...document.querySelectorAll(".check-token .mark")].map(one => one.textContent)')
    assert set(verdicts) == {'permitted'}, verdicts
    return [answer('/v1/var/', 404, 409), answer('/v1/holdfast/history/', 404), answer('/v1/node/', 404, 500)]


def linked_sites(page, server):
    """The overview lists the links if there are any, and counts one that is down as one problem."""
    server.open(page, '/ui/')
    page.see('healthy')
    assert 'Linked sites' not in page.text()
    server.open(page, '/ui/', script=SITES)
    page.until(f'return {ROW}?.includes("52 ms")', 'dc2')
    page.until(f'return {ROW}?.includes("<b>no server answers</b>")', 'dc3')
    page.see('The link to the site dc3 is down.')
    assert 'dc3 is silent' not in page.text()


TESTS = [permitted, linked_sites, at_a_follower, servers_down]
