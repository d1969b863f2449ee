"""Browser tests that an edit changes what the user meant, and nothing else."""
from servers import answer

DENY = 'node { policy = "deny" }'


def namespace_in_address(page, server):
    """Nomad's links, reloads and the page's own links all lead to the namespace that they name."""
    server.api('PUT', '/v1/namespace/staging', {'Name': 'staging'})
    server.put('both/db', {'host': 'of-default'})
    server.put('both/db?namespace=staging', {'host': 'of-staging'})
    server.open(page, '/ui/variables/var/both/db@staging')
    page.click('button', 'Edit')
    page.type('[aria-label="Value of host"]', 'edited')
    page.click('button', 'Save')
    page.see('holdfast var get')
    assert server.api('GET', '/v1/var/both/db')['Items'] == {'host': 'of-default'}
    assert server.api('GET', '/v1/var/both/db?namespace=staging')['Items'] == {'host': 'edited'}

    for view in ('Nodes', 'Locks', 'Variables'):
        page.click('nav a', view)
    page.ask('POST', '/refresh', {})
    page.click('.tree button', 'both/')
    assert page.until('return document.querySelector(".tree a")?.href').endswith('/ui/variables/var/both/db@staging')
    page.click('.tree a', 'db')
    page.see('holdfast var get --namespace staging both/db')

    page.type('#space select', 'default', clear=False)
    page.see('In the namespace default')
    # Going back closes a question about the other namespace's variable.
    page.click('button', 'Delete …')
    page.run('history.back()')
    page.see('In the namespace staging')
    page.until('return !document.querySelector("dialog")')

    server.api('PUT', '/v1/var/planted?namespace=x%3By', {'Items': {'k': 'v'}})
    server.open(page, '/ui/variables/var/planted@x%3By')
    page.see('In the namespace x;y')
    assert 'From a shell' not in page.text()
    server.open(page, '/ui/variables/var/both/db@missing')
    # A page that still showed this variable would get a 404 for it.
    server.api('DELETE', '/v1/var/planted?namespace=x%3By')
    page.see('The namespace missing has no variable of this name.')
    # A link of an earlier version names no namespace.
    server.open(page, '/ui/variables/var/both/db')
    page.see('In the namespace default')
    return [answer('/v1/var/both/db?namespace=missing', 404)]


def superfluous_slashes(page, server):
    """A new path is cleaned as the CLI does it, and a stored one that ends with a slash does not hang the tree."""
    server.open(page, '/ui/variables/new')
    page.type('[placeholder="app/db"]', '/slashes//x/')
    page.type('[aria-label="Name of the item"]', 'k')
    page.click('button', 'Create')
    page.see('holdfast var get slashes/x')
    assert server.api('GET', '/v1/var/slashes/x')['Items'] == {'k': ''}
    server.put('slashes/y/', {'k': 'v'})
    server.open(page, '/ui/variables/var/slashes/y/@default')
    page.until('return [...document.querySelectorAll(".tree a")].some(one => one.textContent === "slashes/y/")')


def namespace_of_a_narrow_token(page, server):
    """A token with rules only for variables finds their namespace."""
    server.api('PUT', '/v1/namespace/narrow', {'Name': 'narrow'})
    server.put('only/here?namespace=narrow', {'k': 'v'})
    rules = 'namespace "narrow" { variables { path "only/*" { capabilities = ["read"] } } }'
    server.api('PUT', '/v1/acl/policy/only-here', {'Name': 'only-here', 'Rules': rules})
    token = server.api('PUT', '/v1/acl/token', {'Type': 'client', 'Policies': ['only-here']})['SecretID']
    server.open(page, '/ui/variables', token)
    page.click('.tree button', 'only/')
    page.see('here')


def line_endings(page, server):
    """Items that were not edited keep their bytes, and an edited one keeps CRLF."""
    items = {'crlf': 'a\r\nb\r\n', 'mixed': '\na\rb\r\nc\n', 'two\nlines': 'x', 'edited': 'a\r\nb', 'unix': 'a\nb'}
    server.put('endings', items)
    server.open(page, '/ui/variables/var/endings')
    page.click('button', 'Edit')
    for name in ('edited', 'unix'):
        page.type(f'[aria-label="Value of {name}"]', 'c\nd')
    page.click('button', 'Save')
    page.see('holdfast var get endings')
    saved = server.api('GET', '/v1/var/endings')['Items']
    assert saved == {**items, 'edited': 'c\r\nd', 'unix': 'c\nd'}, saved


def stale_dialogs(page, server):
    """A confirmation counts only for the version of the variable, or the holder of the lock, that it was opened for."""
    server.put('doomed', {'first': 'a'})
    server.open(page, '/ui/variables/var/doomed')
    page.click('button', 'Delete …')
    server.put('doomed', {'second': 'b'})
    page.see('second')
    page.click('dialog button', 'Delete')
    page.see('It was changed meanwhile.')
    assert server.api('GET', '/v1/var/doomed')['Items'] == {'second': 'b'}

    server.api('PUT', '/v1/var/passed?lock-acquire&owner=first', {'Lock': {'TTL': '10m'}})
    server.open(page, '/ui/locks')
    page.click('[aria-label="Break the lock passed"]')
    server.api('DELETE', '/v1/holdfast/lock/passed')
    server.api('PUT', '/v1/var/passed?lock-acquire&owner=second', {'Lock': {'TTL': '10m'}})
    page.click('dialog button', 'Break the lock')
    page.see('another holder')
    assert server.api('GET', '/v1/holdfast/lock/passed')['Owner'] == 'second'
    return [answer('/v1/var/doomed', 409)]


def new_policy_replaces_none(page, server):
    server.api('PUT', '/v1/acl/policy/taken', {'Name': 'taken', 'Rules': DENY})
    server.open(page, '/ui/access/new-policy')
    page.type('label.field input', 'taken')
    page.click('button', 'Create')
    page.see('A policy named taken exists already')
    assert server.api('GET', '/v1/acl/policy/taken')['Rules'] == DENY
    return [answer('/v1/holdfast/policy/taken', 409)]


def policy_loses_keys(page, server):
    """The editor refuses the loss of a deny on keys with the block to add, and warns of the loss of a grant."""
    grant, deny = 'path "a/*" { capabilities = ["read"] }', 'path "a/b" { capabilities = ["deny"] }'
    start = f'namespace "default" {{ variables {{ {grant} {deny} }}'
    server.api('PUT', '/v1/acl/policy/keyed', {'Name': 'keyed', 'Rules': f'{start} keys {{ {grant} {deny} }} }}'})
    server.open(page, '/ui/access/policy/keyed')
    page.type('textarea', f'{start} }}')
    page.click('button', 'Save')
    page.see(f'  keys {{\n    {deny}')
    page.type('textarea', f'{start} keys {{ {deny} }} }}')
    page.click('button', 'Save')
    page.see('Saved. Warning: the policy keyed has lost its rules')
    return [answer('/v1/holdfast/policy/keyed', 400)]


def stale_policy_editor(page, server):
    """An editor neither overwrites nor deletes a version that the user has not seen."""
    def write(rules):
        server.api('PUT', '/v1/acl/policy/raced', {'Name': 'raced', 'Rules': rules, 'JobACL': {'Namespace': 'default'}})

    def stored():
        return server.api('GET', '/v1/acl/policy/raced')

    rules = 'node {\r\n  policy = "write"\r\n}\r\n'
    write(rules)
    server.open(page, '/ui/access/policy/raced')
    for description in ('once', 'twice'):
        page.type('label.field input', description)
        page.click('button', 'Save')
        page.see('Saved.')
    saved = stored()
    assert (saved['Description'], saved['Rules'], saved['JobACL']['Namespace']) == ('twice', rules, 'default'), saved

    place = 'return document.querySelector("textarea").form.querySelector("[type=submit]").offsetTop'
    before = page.run(place)
    write(DENY)
    page.see('Somebody else has changed this policy meanwhile.')
    assert page.run(place) == before, 'the notice has moved the buttons'
    for _ in range(2):
        page.click('button', 'Save')
        page.see('Nothing was saved.')
    page.see(DENY)
    page.click('button', 'Delete …')
    page.click('dialog button', 'Delete')
    page.see('Look at it again first.')
    page.click('dialog button', 'Cancel')
    assert stored()['Rules'] == DENY

    page.click('button', 'Replace it with mine')
    page.see('Saved.')
    assert stored()['Rules'] == rules
    write(DENY)
    page.click('button', 'Save')
    page.click('button', 'Discard mine')
    page.until('return document.querySelector("textarea").value === arguments[0]', DENY)
    page.click('button', 'Delete …')
    page.click('dialog button', 'Delete')
    page.see('Policies')
    assert 'raced' not in [one['Name'] for one in server.api('GET', '/v1/acl/policies')]
    return [answer('/v1/holdfast/policy/raced', 409), answer('/v1/acl/policy/raced', 404)]


def misspelt_namespace(page, server):
    """The editor writes to no namespace that is not in use, and keeps what was typed."""
    rules = 'namespace "*" { variables { path "typed/*" { capabilities = ["write", "read"] } } }'
    narrow = server.token_with('typist', rules)
    for token in (server.token, narrow['SecretID']):
        server.open(page, '/ui/variables/new?namespace=prodution', token)
        page.type('[placeholder="app/db"]', 'typed/db')
        page.type('[aria-label="Name of the item"]', 'k')
        page.click('button', 'Create')
        page.see('there is no namespace "prodution"')
        assert server.api('GET', '/v1/vars?namespace=prodution') == []
    server.api('PUT', '/v1/namespace/prodution', {'Name': 'prodution'})
    page.click('button', 'Create')
    page.see('holdfast var get --namespace prodution typed/db')
    return [answer('/v1/var/typed/db', 400), answer('/v1/holdfast/history/typed/db', 403)]


TESTS = [namespace_in_address, superfluous_slashes, line_endings, stale_dialogs, new_policy_replaces_none,
         policy_loses_keys, stale_policy_editor, namespace_of_a_narrow_token, misspelt_namespace]
