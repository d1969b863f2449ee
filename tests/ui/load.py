"""Browser test of the view of the heaviest clients."""
from browser import Browser
from servers import Server, answer, cluster

MARKUP = '<img src=x>'
ROWS = 'return [...document.querySelectorAll(`[aria-label="Clients by ${arguments[0]}"] tbody tr`)]'
FIRST = f'{ROWS}[0]?.innerText.includes(arguments[1])'


def heaviest_clients(page: Browser, _: Server) -> list[str]:
    """A follower names the leader's heaviest client, follows changes, and says when a server is missing."""
    with cluster() as (leader, follower, last):
        narrow = leader.token_with('narrow', 'namespace "default" { policy = "read" }')['SecretID']
        follower.open(page, '/ui/load', narrow)
        page.see('operator:read')

        follower.open(page, '/ui/load')
        page.until(f'{ROWS}.some(row => /narrow.*Holdfast.Top/s.test(row.innerText))', 'refusals')
        leader.token = leader.api('PUT', '/v1/acl/token', {'Name': MARKUP, 'Type': 'management'})['SecretID']
        leader.put('large', {'a': 'v' * 60_000})
        for _nth in range(200):
            leader.api('GET', '/v1/var/large')
        last.child.kill()
        page.until(FIRST, 'calls', 'Variables.Read\t200')
        page.until(FIRST, 'bytes', f'127.0.0.1\t{MARKUP}')
        page.see(f'Without the server {last.rpc}')
        assert leader.token not in page.text()
        page.open('about:blank')
    return [answer('/v1/', 403)]


def load_at_relays(page: Browser, server: Server) -> None:
    """The view says that a server's lists lack what relays count themselves."""
    server.open(page, '/ui/load')
    page.see('By refusals')
    assert 'only on that relay’s page' in page.text()


TESTS = [heaviest_clients, load_at_relays]
