"""Browser tests of lost answers, narrow and mistyped tokens, and what a view keeps or forgets."""
import accessibility
from browser import Browser
from consul_edits import stored, with_keys
from history import CLOSED, items
from servers import Server, answer, cluster
from services import instance, publish, with_node
from unsaved import HOLD, VALUE, edit

# The answer to the next write is lost after the server has applied it.
LOSE = '''const real = fetch;
    window.fetch = async (path, options) => {
        const reply = await real(path, options);
        if (options.method === 'GET') return reply;
        window.fetch = real;
        throw new TypeError('Failed to fetch');
    };'''
NAMESPACES = 'return [...document.querySelectorAll("#space:not([hidden]) option")].map(one => one.textContent).join()'


def lose_answer(page: Browser, selector: str, text: str) -> None:
    """Clicks a button whose write succeeds without an answer."""
    page.run(LOSE)
    page.click(selector, text)
    page.see('The change may have been made')


def lost_answers(page: Browser, _: Server) -> list[str]:
    """A save, an undo or a deletion that is repeated after a lost answer blames nobody."""
    with with_keys(page) as server:
        server.put('a', {'k': '1'})
        server.consul('PUT', '/v1/kv/a', b'1')
        server.api('PUT', '/v1/acl/policy/a', {'Name': 'a', 'Rules': 'node { policy = "read" }'})
        for path, saved, left, read in (
                ('variables/var/a', 'holdfast var get', 'Choose a variable.', lambda: items(server, 'a')['k']),
                ('consul?key=a', 'Changed at index', 'No keys.', lambda: stored(server)[0].decode()),
                ('access/policy/a', 'Saved.', 'New policy', lambda: server.api('GET', '/v1/acl/policy/a')['Rules'])):
            server.open(page, f'/ui/{path}')
            if 'policy' not in path:
                page.click('button', 'Edit')
            page.type('textarea', 'node { policy = "write" }')
            lose_answer(page, 'button', 'Save')
            page.type('textarea', 'node { policy = "deny" }')
            assert 'Somebody else' not in page.text()
            page.click('button', 'Save')
            page.see(saved)
            assert read() == 'node { policy = "deny" }'
            if 'policy' not in path:
                page.until('return document.querySelectorAll(".history tbody tr").length === 3')
                page.click('button', 'Undo the last change')
                lose_answer(page, 'dialog button', 'Undo')
                page.click('dialog button', 'Undo')
                page.until(CLOSED)
                page.until('return document.querySelectorAll(".history tbody tr").length === 4')
            page.click('button', 'Delete …')
            lose_answer(page, 'dialog button', 'Delete')
            page.click('dialog button', 'Delete')
            page.see(left)
    return [answer('/v1/', 404, 409)]


def leader_changes_during_a_save(page: Browser, _: Server) -> list[str]:
    """A save at a follower arrives once, although the leader dies when it is sent."""
    with cluster() as (leader, follower, _last):
        leader.put('app/db', {'k': '1'})
        edit(page, follower, 'app/db')
        page.run(HOLD)
        page.click('button', 'Save')
        leader.child.kill()
        page.run('release()')
        outcome = 'return !document.querySelector("form") || document.querySelector("form .fault").textContent'
        while page.until(outcome) is not True:
            assert 'Somebody else' not in page.text()
            assert page.run(f"return document.querySelector('{VALUE}').value") == 'typed'
            page.click('button', 'Save')
        page.until('return document.querySelectorAll(".history tbody tr").length === 2')
        assert items(follower, 'app/db') == {'k': 'typed'}
        page.open('about:blank')
    return [answer('/v1/', 409, 429, 500, 503)]


def namespaces_of_a_narrow_token(page: Browser, _: Server) -> list[str]:
    """A token with rules only for variables is offered its namespaces, even empty and uncreated ones, and no others."""
    with with_keys(page) as server:
        for name in 'empty', 'hidden', 'second':
            server.api('PUT', f'/v1/namespace/{name}', {'Name': name, 'Description': 'private'})
        for number in range(201):
            server.put(f'app/{number}', {'k': 'v'})
        for name in 'second', 'sector':
            server.put(f'app/db?namespace={name}', {'k': 'v'})
        block = '{ variables { path "app/*" { capabilities = ["read", "list"] } } }'
        rules = ' '.join(f'namespace "{name}" {block}' for name in ('default', 'empty', 'sec*'))
        rules += ' namespace "hidden" { variables { path "*" { capabilities = ["deny"] } } }'
        token = server.token_with('narrow', rules)['SecretID']
        server.open(page, '/ui/variables', token)
        page.element('.tree button', 'app/')
        assert page.run(NAMESPACES) == 'default,empty,second,sector', page.run(NAMESPACES)
        listed = 'return import("/ui/api.js").then(api => api.get(arguments[0]))'
        assert 'private' not in str(page.run(listed, '/v1/namespaces?with-variables'))
        assert page.run(listed, '/v1/namespaces') == []

        # Nomad has no such parameter.
        server.open(page, '/ui/variables', token, '''const real = fetch;
            window.fetch = async (path, options) => path.endsWith('holdfast/health')
                ? Response.json({ Relay: { FrontsNomad: true } })
                : real(path.replace('&with-variables', ''), options);''')
        page.element('.tree button', 'app/')
        assert page.run(NAMESPACES) == 'default,second,sector', page.run(NAMESPACES)
    return [answer('/v1/', 403)]


def values_are_hidden_again(page: Browser, server: Server) -> None:
    """"Show values" holds for one variable."""
    for name in 'first', 'second':
        server.put(f'shown/{name}', {'password': f'{name}-secret'})
    server.open(page, '/ui/variables/var/shown/first')
    page.click('button', 'Show values')
    page.see('first-secret')
    page.click('.tree a', 'second')
    page.see('holdfast var get shown/second')
    assert 'second-secret' not in page.run('return document.body.innerHTML')


def pasted_token(page: Browser, server: Server) -> None:
    """Quotes around a token are dropped, and a character that no token has is named."""
    server.open(page, '/ui/locks', '')
    page.click('main button', 'Sign in')
    page.type('dialog input', server.token.replace('-', '\u2013'))
    page.click('dialog button', 'Sign in')
    page.element('dialog .fault', 'No token has the character \u2013 (U+2013).')
    page.type('dialog input', f' \u201c{server.token}\u201d')
    page.click('dialog button', 'Sign in')
    page.element('#who', 'Bootstrap')


def position_and_header(page: Browser, _: Server) -> None:
    """Back returns to the position in a list, and on a phone the header has two rows."""
    with with_node(page) as (server, node):
        publish(server, node, [instance(f'app-{number:03}', 1000 + number) for number in range(120)])
        server.open(page, '/ui/services')
        page.element('tbody a', 'app-100')
        top = page.run('document.querySelectorAll("tbody a")[100].scrollIntoView({ block: "center" }); return scrollY')
        page.click('tbody a', 'app-100')
        page.see('1 of 1 instance')
        # The rows come long after the address.
        page.run('''const real = fetch;
            window.fetch = (...request) => new Promise(done => setTimeout(done, 700)).then(() => real(...request));
            history.back()''')
        page.element('tbody a', 'app-119')
        assert page.run('return scrollY') == top > 1000
        try:
            accessibility.emulate(page, 375, 'light')
            assert (height := page.run('return document.querySelector("header").offsetHeight')) < 100, height
            assert page.run('return document.documentElement.scrollWidth') <= 375
        finally:
            accessibility.emulate(page, 1280, 'light')
        accessibility.check(page, 'header')


TESTS = [lost_answers, leader_changes_during_a_save, namespaces_of_a_narrow_token, values_are_hidden_again,
         pasted_token, position_and_header]
