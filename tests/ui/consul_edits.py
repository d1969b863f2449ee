"""Browser tests of the editor of Consul's keys."""
import base64
import contextlib
import urllib.parse
from collections.abc import Iterator

from browser import Browser
from consul import FLAGS, MARKUP
from servers import Server, answer


@contextlib.contextmanager
def with_keys(page: Browser) -> Iterator[Server]:
    """Runs a server with ACLs and a Consul port."""
    server = Server(acl=True, consul=True)
    try:
        yield server
    finally:
        page.open('about:blank')
        server.stop()


def stored(server: Server, key: str = 'a') -> tuple[bytes, int, str | None] | None:
    """Returns the value, the flags and the session of a key."""
    for entry in server.api('GET', f'/v1/holdfast/consul/key?key={urllib.parse.quote(key)}'):
        return base64.b64decode(entry['Value'] or ''), entry['Flags'], entry['Session']
    return None


def edit(page: Browser, server: Server, token: str | None = None) -> None:
    """Opens the editor of the key `a`."""
    server.open(page, '/ui/consul?key=a', token)
    page.click('button', 'Edit')


def save(page: Browser, button: str = 'Save') -> None:
    """Saves, and waits until the editor has closed."""
    page.click('button', button)
    page.see('Changed at index')


def key_values(page: Browser, _: Server) -> None:
    """An edit keeps the flags, the lock, and all bytes that were not edited."""
    with with_keys(page) as server:
        server.open(page, '/ui/consul?prefix=app/')
        page.click('a', 'New key')
        page.type('[name=key]', '../ü +&?', clear=False)
        page.type('textarea', f'é\n{MARKUP}')
        save(page, 'Create')
        assert stored(server, 'app/../ü +&?') == (f'é\n{MARKUP}'.encode(), 0, None)

        session = server.consul('PUT', '/v1/session/create', b'{"TTL": "10m"}')['ID']
        for before, typed, added in (
                (b'\xef\xbb\xbfa\r\nb', '\nc', b'\r\nc'), (b'\xff\x00\x01', 'AA==', b'\x00'),
                (b'a\r\nb\n\r', 'Yw==', b'c'), (b'', '', b''), (b'long line\n' * 40_000, 'x', b'x')):
            server.consul('PUT', f'/v1/kv/a?acquire={session}&flags={FLAGS}', before)
            edit(page, server)
            page.see('It keeps the lock')
            page.type('textarea', typed, clear=False)
            save(page)
            assert stored(server) == (before + added, FLAGS, session), before[:20]


def key_conflicts(page: Browser, _: Server) -> None:
    """No write replaces a version that the user has not seen, and no conflict loses what was typed."""
    with with_keys(page) as server:
        server.consul('PUT', '/v1/kv/a', b'first')
        edit(page, server)
        page.type('textarea', 'mine')
        server.consul('PUT', f'/v1/kv/a?flags={FLAGS}', MARKUP.encode())
        page.see('Somebody else has changed this key')
        page.click('button', 'Save')
        page.see(MARKUP)
        page.click('button', 'Edit again')
        page.click('button', 'Save')
        page.see('both changed')
        server.consul('PUT', f'/v1/kv/a?flags={FLAGS}', b'\xff\x00')
        page.click('button', 'Save this choice')
        page.see('/wA=')
        assert stored(server) == (b'\xff\x00', FLAGS, None)
        save(page, 'Save this choice')
        assert stored(server) == (b'mine', FLAGS, None)

        edit(page, server)
        page.type('textarea', 'again')
        server.consul('DELETE', '/v1/kv/a')
        page.see('Somebody else has deleted this key')
        page.click('button', 'Save')
        page.see('It was removed')
        save(page, 'Save this choice')
        assert stored(server) == (b'again', FLAGS, None)

        server.open(page, '/ui/consul?new=a')
        page.click('button', 'Create')
        page.see('Two versions')

        server.open(page, '/ui/consul?key=a')
        page.click('button', 'Delete …')
        server.consul('PUT', '/v1/kv/a', b'1234567')
        page.see('7 B')
        page.click('dialog button', 'Delete')
        page.see('It was changed meanwhile.')
        page.click('dialog button', 'Cancel')
        page.click('button', 'Delete …')
        page.click('dialog button', 'Delete')
        page.see('No keys.')


def key_refusals(page: Browser, _: Server) -> list[str]:
    """A refused edit says why, and stays in its field."""
    with with_keys(page) as server:
        server.consul('PUT', '/v1/kv/a', b'first')
        reader = server.token_with('reader', 'namespace "*" { keys { path "*" { capabilities = ["read"] } } }')
        edit(page, server, reader['SecretID'])
        page.type('textarea', 'mine')
        page.click('button', 'Save')
        page.see('lacks the permission keys:write for this key')
        page.click('button', 'Edit in base64')
        assert page.run('return document.querySelector("textarea").value') == 'bWluZQ=='
        page.type('textarea', '!')
        page.click('button', 'Save')
        page.see('not valid base64')

        edit(page, server)
        page.run('document.querySelector("textarea").value = "long line\\n".repeat(60000)')
        page.click('button', 'Save')
        page.see('consul.max_value_size')
        assert stored(server) == (b'first', 0, None)
    return [answer('/v1/', 403, 413)]


TESTS = [key_values, key_conflicts, key_refusals]
