"""Browser test of the view of Consul's keys and sessions."""
from browser import Browser
from servers import Server

MARKUP = '<img src=x>'
# The flags of `consul lock`, which a JavaScript number cannot hold.
FLAGS = 3304740253564472344


def consul_keys(page: Browser, _: Server) -> None:
    """The view lists keys by prefix and page, follows a key, hides its value, and ends a session."""
    server = Server(consul=True)
    try:
        server.open(page, '/ui/consul')
        page.see('No keys.')
        page.see('No sessions.')
        body = f'{{"Name": "{MARKUP}", "TTL": "10m"}}'.encode()
        session = server.consul('PUT', '/v1/session/create', body)['ID']
        server.consul('PUT', f'/v1/kv/pg/a%20b%3F?acquire={session}&flags={FLAGS}', f'é{MARKUP}'.encode())
        page.click('tbody a', 'pg/')
        page.click('tbody a', 'pg/a b?')
        page.see(str(FLAGS))
        page.until('return document.querySelector(".facts").innerText.includes(arguments[0])', session[:8])
        assert 'é' not in page.text() and 'From a shell' not in page.text()
        page.click('button', 'Show the value')
        page.see(f'é{MARKUP}')
        assert page.run('return document.querySelectorAll("main img").length') == 0
        server.consul('PUT', '/v1/kv/pg/a%20b%3F', b'\xff\x00')
        page.see('/wA=')

        page.click('button', 'End …')
        page.click('dialog button', 'End the session')
        page.see('No sessions.')
        assert not server.consul('GET', '/v1/session/list')
        server.consul('DELETE', '/v1/kv/pg/a%20b%3F')
        page.see('This key was removed.')

        for number in range(201):
            server.consul('PUT', f'/v1/kv/many/%C3%BC{number:03}', b'')
        page.click('a', 'All keys')
        page.click('tbody a', 'many/')
        page.see('many/ü199')
        page.click('a', 'Next page')
        page.click('tbody a', 'many/ü200')
        page.see('0 B')
    finally:
        page.open('about:blank')
        server.stop()


TESTS = [consul_keys]
