"""Browser tests of the page at Consul's port, with Consul's tokens and addresses."""
import json

import accessibility
from browser import Browser
from servers import Server, answer
from services import row_has

RULES = '''service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }
key_prefix "app/" { policy = "read" } service "hidden" { policy = "deny" } node "vault" { policy = "deny" }'''


def consul_token_and_addresses(page: Browser, _: Server) -> list[str]:
    """The screens show what the catalog shows to the token, and open at Consul's addresses."""
    server = Server(acl=True, consul=True, settings='[consul]\nui = true\nnamespace = "cat"\n')

    def put(path: str, body: dict) -> dict:
        return server.consul('PUT', f'/v1/{path}', json.dumps(body).encode())

    def visit(path: str) -> None:
        page.begin(f'sessionStorage.setItem("holdfast-token", "{token}")')
        try:
            page.open(f'http://{server.consul_http}{path}')
        finally:
            page.begin('')

    try:
        server.api('PUT', '/v1/namespace/cat', {'Name': 'cat'})
        for node, name, port in ('lb', 'web', 80), ('vault', 'web', 81), ('lb', 'hidden', 82):
            put('catalog/register', {'Node': node, 'Address': '127.0.0.7', 'Service': {'Service': name, 'Port': port}})
        for key in 'app/db', 'other':
            put(f'kv/{key}', {})
        put('acl/policy', {'Name': 'reader', 'Rules': RULES})
        token = put('acl/token', {'Policies': [{'Name': 'reader'}]})['SecretID']

        visit('/ui/dc1/services')
        row_has(page, 'web', 'healthy')
        row_has(page, 'consul', 'healthy')
        page.see('2 of 2 services')
        accessibility.check(page, 'consul-services')
        visit('/ui/dc1/services/web/instances')
        page.see('1 of 1 instance')
        page.click('nav a', 'Nodes')
        page.see('1 of 1 node')
        visit('/ui/dc1/nodes/lb/health-checks')
        row_has(page, ':80', 'web')
        assert 'hidden' not in page.text()
        page.click('nav a', 'Overview')
        page.see('1 service: 1 instance gets traffic.')
        accessibility.check(page, 'consul-overview')

        visit('/ui/dc1/kv/app/')
        page.element('tbody a', 'app/db')
        page.element('nav a[aria-current]', 'Keys')
        accessibility.check(page, 'consul-keys')
        visit('/ui/dc1/kv/app/db/edit')
        page.click('button', 'Edit')
        page.click('button', 'Save')
        page.see('lacks Consul’s rule key "app/db" { policy = "write" }')
        visit('/ui/dc2/kv/app/db/edit')
        page.see('This address is for the datacenter dc2')
        token = put('acl/token', {})['SecretID']
        visit('/ui/dc1/nodes/lb')
        page.see('Consul’s rule')
        assert '127.0.0.7' not in page.text()
        token = server.token
        visit('/ui/dc1/services/web')
        page.see('2 of 2 instances')
        page.click('nav a', 'Access')
        page.see('consul acl token read')
    finally:
        page.open('about:blank')
        server.stop()
    return [answer('/ui/api/v1/', 403)]


TESTS = [consul_token_and_addresses]
