"""Browser tests of the history of variables."""
import accessibility
from browser import Browser
from servers import Server, answer
from services import MARKUP, row_has

FIRST = {'HOST': 'db-1', 'USER': 'web', 'PASSWORD': 'old-secret'}
CLOSED = 'return !document.querySelector("dialog")'


def items(server: Server, path: str) -> dict[str, str]:
    """Returns a variable's items."""
    return server.api('GET', f'/v1/var/{path}')['Items']


def token_for(server: Server, name: str, capabilities: str) -> str:
    """Returns the secret of a token with these capabilities below history/."""
    rules = f'namespace "default" {{ variables {{ path "history/*" {{ capabilities = [{capabilities}] }} }} }}'
    return server.token_with(name, rules)['SecretID']


def versions_and_undo(page: Browser, server: Server) -> None:
    """The list follows writes, a version's values are hidden until asked for, and an undo can be undone."""
    first = server.put('history/db', FIRST)['ModifyIndex']
    server.open(page, '/ui/variables/var/history/db')
    page.see('by token Bootstrap Token')
    row_has(page, 'current', 'created')
    assert 'Undo' not in page.text()
    server.put('history/db', {'PASSWORD': 'new-secret', MARKUP: MARKUP})
    row_has(page, 'current', f'changed PASSWORD; added {MARKUP}; removed HOST, USER')
    assert page.run('return document.querySelectorAll("main img").length') == 0

    page.click(f'[aria-label="View version {first}"]')
    page.element('.version th', 'HOST')
    assert page.run('return document.activeElement.textContent') == f'Version {first}'
    assert 'old-secret' not in page.run('return document.body.innerHTML')
    page.click('button', 'Show its values')
    page.see('old-secret')
    assert 'new-secret' not in page.text()
    accessibility.check(page, 'history')

    page.click('button', 'Restore …')
    page.see(f'This changes PASSWORD; adds HOST, USER; removes {MARKUP}.')
    accessibility.check(page, 'restore')
    page.click('dialog button', 'Cancel')
    assert 'HOST' not in items(server, 'history/db')
    page.click('button', 'Restore …')
    page.click('dialog button', 'Restore')
    row_has(page, 'current', 'added HOST, USER')
    assert items(server, 'history/db') == FIRST
    page.until(CLOSED)
    assert 'old-secret' not in page.run('return document.body.innerHTML')
    page.click('button', 'Undo the last change')
    page.click('dialog button', 'Undo')
    row_has(page, 'current', 'removed HOST, USER')
    assert items(server, 'history/db')['PASSWORD'] == 'new-secret'


def undo_conflict(page: Browser, server: Server) -> list[str]:
    """An undo overwrites nothing that was written after the question, and an erased version is named as gone."""
    first = server.put('history/busy', {'k': '1'})['ModifyIndex']
    server.put('history/busy', {'k': '2'})
    server.open(page, '/ui/variables/var/history/busy')
    page.see('by token')
    page.click('button', 'Undo the last change')
    page.element('dialog')
    server.put('history/busy', {'k': '2', 'theirs': '3'})
    row_has(page, 'current', 'added theirs')
    page.click('dialog button', 'Undo')
    page.see('It was changed meanwhile.')
    assert items(server, 'history/busy') == {'k': '2', 'theirs': '3'}
    page.click('dialog button', 'Cancel')
    page.run('''const real = fetch;
        window.fetch = async (path, options) => {
            if (path.includes('version=')) await real(path.split('?')[0], { ...options, method: 'DELETE' });
            return real(path, options);
        };''')
    page.click(f'[aria-label="View version {first}"]')
    page.see(f'Version {first} is no longer kept.')
    return [answer('/v1/var/history/busy', 409), answer('/v1/holdfast/history/', 404)]


def undo_deletion(page: Browser, server: Server) -> list[str]:
    """A deleted variable can be found and brought back, also in another namespace. Undoing that deletes it again."""
    server.api('PUT', '/v1/namespace/archive', {'Name': 'archive'})
    try:
        for path in 'history/gone', 'other':
            server.put(f'{path}?namespace=archive', FIRST)
        server.api('DELETE', '/v1/var/other?namespace=archive')
        server.open(page, '/ui/variables/var/history/gone@archive')
        page.see('by token')
        page.click('button', 'Delete …')
        page.see('Its versions are kept')
        accessibility.check(page, 'delete')
        page.click('dialog button', 'Delete')
        page.see('Choose a variable.')
        page.click('a', 'Deleted variables')
        row_has(page, 'history/gone', 'token Bootstrap Token')
        accessibility.check(page, 'deleted-list')
        page.type('.detail input', 'hist')
        page.until('return document.querySelectorAll(".detail tbody tr").length === 1')
        page.click('.detail a', 'history/gone')
        page.see('has no variable of this name')
        row_has(page, 'deleted', 'token Bootstrap Token')
        accessibility.check(page, 'deleted')
        page.click('button', 'Undo the last change')
        page.see('This adds HOST, PASSWORD, USER.')
        page.click('dialog button', 'Undo')
        page.see('holdfast var get --namespace archive history/gone')
        assert items(server, 'history/gone?namespace=archive') == FIRST
        page.see('by token')
        page.until(CLOSED)
        page.click('button', 'Undo the last change')
        page.see('so it is deleted')
        page.click('dialog button', 'Undo')
        page.see('This variable was removed.')
    finally:
        page.open('about:blank')
        server.api('DELETE', '/v1/var/history/gone?namespace=archive')
        server.api('DELETE', '/v1/namespace/archive')
    return [answer('/v1/var/history/gone', 404)]


def history_with_few_rights(page: Browser, server: Server) -> list[str]:
    """A reader sees when and who, and a sentence in place of the rest. Undoing also needs the permission to write."""
    server.put('history/guarded', FIRST)
    server.put('history/guarded', {'PASSWORD': 'new-secret'})
    reader = token_for(server, 'reader', '"read", "list"')
    server.open(page, '/ui/variables/var/history/guarded', reader)
    page.see('needs the permission variables:history')
    page.see('by token Bootstrap Token')
    assert not any(word in page.text() for word in ('HOST', 'Undo', 'View', 'refused')), page.text()
    accessibility.check(page, 'history-reader')
    page.click('a', 'Deleted variables')
    page.see('No deleted variables that you may see.')
    assert not [line for line in page.console() if '/holdfast/history' in line]

    server.open(page, '/ui/variables/var/history/guarded', token_for(server, 'historian', '"history", "list"'))
    page.see('by token')
    page.click('button', 'Undo the last change')
    page.click('dialog button', 'Undo')
    page.see('lacks the permission variables:write for history/guarded')
    return [answer('/v1/', 403)]


def without_history(page: Browser, _: Server) -> None:
    """The page promises no versions while history is off."""
    off = Server(settings='[variables]\nhistory_versions = 0\n')
    try:
        off.put('history/plain', FIRST)
        off.open(page, '/ui/variables/var/history/plain')
        page.see('history_versions')
        page.until('return document.querySelector("#link").textContent === "Live"')
        page.click('button', 'Delete …')
        page.see('Its items are deleted permanently.')
    finally:
        page.open('about:blank')
        off.stop()


TESTS = [versions_and_undo, undo_conflict, undo_deletion, history_with_few_rights, without_history]
