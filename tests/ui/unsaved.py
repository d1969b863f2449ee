"""Browser tests that an editor loses neither the typed text nor what the server has."""
import accessibility
from browser import Browser
from consul_edits import stored, with_keys
from history import items
from servers import Server, answer

VALUE = '[aria-label="Value of k"]'
TYPED = 'return document.querySelector("textarea").value'
ASKS_ON_RELOAD = 'return !dispatchEvent(new Event("beforeunload", { cancelable: true }))'
# Holds each write until the test calls `release`.
HOLD = '''const real = fetch, held = new Promise(done => { window.release = done; });
    window.fetch = async (path, options) => {
        if (options?.method === 'PUT') await held;
        return real(path, options);
    };'''


def rules(capabilities: str) -> str:
    """Returns a policy with these capabilities for all variables and keys."""
    paths = f'{{ path "*" {{ capabilities = [{capabilities}] }} }}'
    return f'namespace "*" {{ variables {paths} keys {paths} }}'


def edit(page: Browser, server: Server, path: str, token: str | None = None) -> None:
    """Opens the editor of a variable, and types into its item k."""
    server.open(page, f'/ui/variables/var/{path}', token)
    page.click('button', 'Edit')
    page.type(VALUE, 'typed')


def new_on_an_existing_path(page: Browser, _: Server) -> list[str]:
    """Creating replaces nothing unasked, whether or not the token may read what is there."""
    with with_keys(page) as server:
        server.put('app/db', {'k': 'theirs', 'other': '1'})
        server.consul('PUT', '/v1/kv/a', b'theirs')
        blind = server.token_with('blind', rules('"write"'))['SecretID']
        for token in blind, None:
            server.open(page, '/ui/variables/new', token)
            page.type('[placeholder="app/db"]', 'app/db')
            page.type('.edit-item input', 'k')
            page.type('textarea', 'mine')
            page.click('button', 'Create')
            page.see('app/db exists already')
            assert ('Save this choice' in page.text()) == (token is None)
        assert items(server, 'app/db') == {'k': 'theirs', 'other': '1'}
        page.element('tbody th', 'kboth changed')
        assert 'theirs' not in page.text()
        page.click('button', 'Show values')
        page.element('.conflict pre', 'theirs')
        page.click('button', 'Save this choice')
        page.see('holdfast var get')
        assert items(server, 'app/db') == {'k': 'mine', 'other': '1'}
        server.open(page, '/ui/consul?new=a', blind)
        page.click('button', 'Create')
        page.see('a exists already')
        assert stored(server) == (b'theirs', 0, None)
    return [answer('/v1/', 403, 409)]


def deleted_during_an_edit(page: Browser, server: Server) -> list[str]:
    """The variable comes back with all of its items."""
    server.put('unsaved/gone', {'k': '1', 'other': '2'})
    edit(page, server, 'unsaved/gone')
    server.api('DELETE', '/v1/var/unsaved/gone')
    page.see('Somebody else has deleted this variable')
    page.click('button', 'Save')
    page.click('button', 'Save this choice')
    page.see('holdfast var get')
    assert items(server, 'unsaved/gone') == {'k': 'typed', 'other': '2'}
    return [answer('/v1/var/unsaved/gone', 404, 409)]


def second_conflict(page: Browser, server: Server) -> list[str]:
    """A value that the other person has withdrawn is not chosen."""
    server.put('unsaved/twice', {'k': '1', 'host': 'good'})
    edit(page, server, 'unsaved/twice')
    server.put('unsaved/twice', {'k': '1', 'host': 'typo'})
    page.click('button', 'Save')
    page.see('typo')
    server.put('unsaved/twice', {'k': '1', 'host': 'good'})
    page.click('button', 'Save this choice')
    page.see('good')
    accessibility.check(page, 'conflict')
    page.click('button', 'Save this choice')
    page.see('holdfast var get')
    assert items(server, 'unsaved/twice') == {'k': 'typed', 'host': 'good'}
    return [answer('/v1/var/unsaved/twice', 409)]


def leaving_asks(page: Browser, _: Server) -> None:
    """A link, Back, another namespace and a reload ask first, in each editor. No text gets into the storage."""
    with with_keys(page) as server:
        server.api('PUT', '/v1/namespace/staging', {'Name': 'staging'})
        for view, button in ('Variables', 'New'), ('Consul', 'New key'), ('Access', 'New policy'):
            server.open(page, '/ui/')
            page.click('nav a', view)
            page.click('main a', button)
            page.element('textarea')
            assert not page.run(ASKS_ON_RELOAD)
            page.type('textarea', 'typed')
            address = page.run('return location.href')
            ways = [lambda: page.click('nav a', 'Locks'), lambda: page.run('history.back()')]
            if view == 'Variables':
                ways.append(lambda: page.type('#space select', 'staging', clear=False))
            for leave in ways:
                leave()
                page.click('dialog button', 'Keep editing')
                page.until('return !document.querySelector("dialog")')
                assert (page.run(TYPED), page.run('return location.href')) == ('typed', address)
            assert page.run('return document.querySelector("#space select").value') == 'default'
            assert page.run(ASKS_ON_RELOAD)
            assert 'typed' not in page.run('return JSON.stringify([sessionStorage, localStorage, history.state])')
            page.run('history.back()')
            page.click('dialog button', 'Discard')
            page.element('main a', button)
            page.until('return !document.querySelector("textarea")')
            assert not page.run(ASKS_ON_RELOAD)


def sign_in_expires(page: Browser, server: Server) -> list[str]:
    """The user signs in again, and saves the same text."""
    server.put('unsaved/late', {'k': '1'})
    token = server.token_with('late', rules('"read", "write", "list"'))
    edit(page, server, 'unsaved/late', token['SecretID'])
    server.api('DELETE', f'/v1/acl/token/{token["AccessorID"]}')
    page.click('button', 'Save')
    page.see('What you typed is still there')
    page.type('dialog input', server.token)
    page.click('dialog button', 'Sign in')
    page.element('#who', 'Bootstrap')
    page.until('return !document.body.innerText.includes("has expired")')
    page.click('button', 'Save')
    page.see('holdfast var get')
    assert items(server, 'unsaved/late') == {'k': 'typed'}
    return [answer('/v1/', 403), 'event/stream.*ERR_INCOMPLETE_CHUNKED_ENCODING']


def refused_after_leaving(page: Browser, server: Server) -> list[str]:
    """A save that fails behind the user's back gives the text back."""
    server.put('unsaved/left', {'k': '1'})
    edit(page, server, 'unsaved/left')
    page.run(HOLD)
    page.click('button', 'Save')
    page.type(VALUE, ' too late', clear=False)
    assert page.run(TYPED) == 'typed'
    page.click('nav a', 'Locks')
    page.element('h1', 'Locks')
    server.put('unsaved/left', {'k': '2'})
    page.run('release()')
    page.element('dialog', 'Saving unsaved/left did not succeed')
    page.element('dialog pre', 'typed')
    accessibility.check(page, 'given-back')
    assert page.run(ASKS_ON_RELOAD)
    page.click('dialog button', 'Discard')
    page.until(ASKS_ON_RELOAD.replace('!', ''))
    return [answer('/v1/var/unsaved/left', 409)]


def white_space(page: Browser, server: Server) -> None:
    """A line break makes the field grow, and white space at an end is named and shown."""
    server.put('unsaved/blank', {'k': '1', ' name': 'x'})
    edit(page, server, 'unsaved/blank')
    page.see('The name begins with a space.')
    height = f"return document.querySelector('{VALUE}').offsetHeight"
    before = page.run(height)
    page.press('enter')
    page.see('The value ends with a line break.')
    assert page.run(height) > before
    accessibility.check(page, 'editor')
    page.click('button', 'Save')
    page.click('button', 'Show values')
    signs = 'return [...document.querySelectorAll(".blank")].map(one => one.dataset.signs).join("")'
    page.until(f'{signs} === "␣↵"')
    accessibility.check(page, 'variable')


TESTS = [new_on_an_existing_path, deleted_during_an_edit, second_conflict, leaving_asks, sign_in_expires,
         refused_after_leaving, white_space]
