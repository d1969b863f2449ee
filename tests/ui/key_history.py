"""Browser tests of the history of Consul's keys, and of erasing a history."""
import base64
import json

import accessibility
from browser import Browser
from consul import FLAGS, MARKUP
from consul_edits import stored, with_keys
from finding import texts
from history import CLOSED
from servers import Server, answer
from services import row_has


def versions_of_a_key(page: Browser, _: Server) -> None:
    """An undo restores the bytes and the flags, a deletion can be undone, and a held key is left alone."""
    with with_keys(page) as server:
        server.consul('PUT', f'/v1/kv/a?flags={FLAGS}', b'\xff\x00old')
        server.open(page, '/ui/consul?key=a')
        row_has(page, 'current', 'created')
        server.consul('PUT', '/v1/kv/a', MARKUP.encode())
        row_has(page, 'current', 'changed value, flags')
        page.click('.history button', 'View')
        page.element('.version th', 'value in base64')
        assert '/wBvbGQ=' not in page.run('return document.body.innerHTML')
        page.click('button', 'Show its values')
        page.element('.version pre', '/wBvbGQ=')
        page.element('.version pre', str(FLAGS))
        accessibility.check(page, 'key-history')

        page.click('button', 'Undo the last change')
        page.see('This changes flags, value.')
        server.consul('PUT', '/v1/kv/a', b'theirs')
        page.click('dialog button', 'Undo')
        page.see('It was changed meanwhile.')
        page.click('dialog button', 'Cancel')
        page.see('6 B')
        page.until('return document.querySelectorAll(".history .cards tbody tr").length === 3')
        page.click('.version button', 'Restore …')
        page.click('dialog button', 'Restore')
        page.see('5 B')
        assert stored(server) == (b'\xff\x00old', FLAGS, None)

        server.consul('DELETE', '/v1/kv/a')
        row_has(page, 'deleted', 'Bootstrap Token')
        page.click('button', 'Undo the last change')
        page.click('dialog button', 'Undo')
        page.until(CLOSED)
        assert stored(server) == (b'\xff\x00old', FLAGS, None)

        session = server.consul('PUT', '/v1/session/create', b'{"TTL": "10m"}')['ID']
        server.consul('PUT', f'/v1/kv/a?acquire={session}', b'leader')
        page.see('no version can be restored')
        page.click('.history button', 'View')
        page.element('.version h3')
        assert 'Undo' not in page.text() and 'Restore' not in page.text()
        page.click('button', 'Delete …')
        page.see('are deleted permanently')


def prefix_deleted_and_restored(page: Browser, _: Server) -> list[str]:
    """A prefix is deleted after a question that counts its keys. One key or all come back, and none is replaced."""
    with with_keys(page) as server:
        names = [f'shop/{number} ?' for number in range(7)]
        for name in *names, 'shopping/list':
            pair = {'Verb': 'set', 'Key': name, 'Flags': 7, 'Value': base64.b64encode(name.encode()).decode()}
            server.consul('PUT', '/v1/txn', json.dumps([{'KV': pair}]).encode())
        rules = 'namespace "*" { keys { path "*" { capabilities = ["read", "list"] } } }'
        reader = server.token_with('reader', rules)['SecretID']
        server.open(page, '/ui/consul?prefix=shop/', reader)
        page.click('button', 'Delete this prefix')
        page.see('You cannot bring them back: that needs the permission keys:history.')
        page.click('dialog button', 'Delete them all')
        page.see('lacks the permission keys:destroy')

        server.open(page, '/ui/consul?prefix=shop/')
        page.element('button', 'Delete this prefix')
        accessibility.check(page, 'prefix')
        page.click('button', 'Delete this prefix')
        page.see('You see 7 such keys now.')
        accessibility.check(page, 'delete-prefix')
        page.click('dialog button', 'Delete them all')
        page.until(f'{texts("tbody a")} === arguments[0]', ','.join(names))
        assert server.consul('GET', '/v1/kv/?keys') == ['shopping/list']
        accessibility.check(page, 'deleted-keys')

        page.click(f'[aria-label="Restore {names[0]}"]')
        page.click('dialog button', 'Restore')
        page.until(f'{texts("tbody a")} === arguments[0]', ','.join(names[1:]))
        page.click('button', 'Restore all of this deletion')
        page.see('Restore 6 keys?')
        server.consul('PUT', '/v1/kv/shop/6%20%3F', b'theirs')
        page.click('dialog button', 'Restore')
        page.element('.fault', '1 of 6, such as shop/6 ?')
        page.see('No versions of deleted keys are kept under this prefix.')
        expected = [(name.encode(), 7, None) for name in names[:6]]
        assert [stored(server, name) for name in names] == [*expected, (b'theirs', 0, None)]

        server.consul('DELETE', '/v1/kv/shopping/list')
        server.open(page, '/ui/consul?deleted=', reader)
        page.see('No deleted keys that you may see.')
        server.open(page, '/ui/consul?key=shop/6%20%3F', reader)
        page.see('needs the permission keys:history for this key')
        assert 'View' not in page.text()
    return [answer('/v1/', 403)]


def erase_conflict(page: Browser, _: Server) -> list[str]:
    """Erasing a history spares a version that somebody has replaced while the question was open."""
    with with_keys(page) as server:
        for path, history, write in (
                ('variables/var/a', 'history/a', lambda text: server.put('a', {'k': text})),
                ('consul?key=a', 'consul/history?key=a', lambda text: server.consul('PUT', '/v1/kv/a', text.encode()))):
            write('1')
            write('2')
            server.open(page, f'/ui/{path}')
            page.click('button', 'Erase the history')
            page.element('dialog')
            write('3')
            page.click('dialog button', 'Erase')
            page.see('It was changed meanwhile.')
            assert len(server.api('GET', f'/v1/holdfast/{history}')['Versions']) == 3
            page.click('dialog button', 'Cancel')
            page.until('return document.querySelectorAll(".history tbody tr").length === 3')
            page.click('button', 'Erase the history')
            page.click('dialog button', 'Erase')
            page.until('return document.querySelectorAll(".history tbody tr").length === 1')
    return [answer('/v1/holdfast/', 409)]


TESTS = [versions_of_a_key, prefix_deleted_and_restored, erase_conflict]
