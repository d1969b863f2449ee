"""Browser tests that views follow changes: with few requests, in many windows, and after a tab was hidden."""
import rpc
from servers import Server

FOLDER = 10_000
TXN = 64
IN_TREE = 'return [...document.querySelectorAll(".tree a, .tree button")].some(one => one.textContent === arguments[0])'
NOT_IN_TREE = IN_TREE.replace('return ', 'return !')


def transact(server, op, paths):
    """Sets or deletes variables, in as few transactions as possible."""
    items = {'Items': {'k': 'v'}} if op == 'set' else {}
    for start in range(0, len(paths), TXN):
        ops = [{'Op': op, 'Var': {'Path': path, **items}} for path in paths[start:start + TXN]]
        server.api('PUT', '/v1/holdfast/txn', {'Ops': ops})


def listings(page):
    """Returns the requests for lists of variables since the last look."""
    return [url for url in page.requests() if '/v1/vars' in url]


def large_folder(page, _):
    """A transaction under an open folder does not list the folder again for each of its writes."""
    server = Server()
    try:
        transact(server, 'set', [f'big/v{number:05}' for number in range(FOLDER)])
        server.open(page, '/ui/variables/path/big')
        page.until(IN_TREE, 'Show more')
        page.requests()
        added = [f'big/a{number:02}' for number in range(TXN)]
        transact(server, 'set', added)
        page.until(IN_TREE, 'a63')
        transact(server, 'delete', added)
        page.until(NOT_IN_TREE, 'a63')
        assert not (sent := listings(page)), len(sent)

        # Only the server knows whether a closed folder is empty now.
        nested = [f'big/f{number:02}/x' for number in range(TXN)]
        transact(server, 'set', [*nested, 'big/f00/stays'])
        page.until(IN_TREE, 'f63/')
        transact(server, 'delete', nested)
        page.until(NOT_IN_TREE, 'f63/')
        assert page.run(IN_TREE, 'f00/')
        transact(server, 'delete', ['big/f00/stays'])
        page.until(NOT_IN_TREE, 'f00/')
        assert len(sent := listings(page)) <= 26, len(sent)
    finally:
        page.open('about:blank')
        server.stop()


def hidden_tab(page, server):
    """A tab that is shown again catches up. Headless Chromium never hides a tab, so the test says that it is hidden."""
    def set_hidden(is_hidden):
        page.run('''Object.defineProperty(document, 'hidden', { value: arguments[0], configurable: true });
            document.dispatchEvent(new Event('visibilitychange'))''', is_hidden)

    transact(server, 'set', ['away/shown', 'away/removed'])
    server.open(page, '/ui/variables/var/away/shown')
    page.until(IN_TREE, 'removed')
    set_hidden(True)
    transact(server, 'set', ['away/added'])
    transact(server, 'delete', ['away/removed'])
    server.put('away/shown', {'while-hidden': 'v'})
    set_hidden(False)
    page.until(IN_TREE, 'added')
    page.until(NOT_IN_TREE, 'removed')
    page.see('while-hidden')

    # An open folder also catches up after a visit to another view.
    page.click('nav a', 'Locks')
    transact(server, 'set', ['away/later'])
    page.click('nav a', 'Variables')
    page.until(IN_TREE, 'later')


def many_windows(page, _):
    """More visible windows than the browser has connections all load, and all follow changes."""
    server = Server(acl=True)
    first = page.ask('GET', '/window')
    views = [('/ui/variables', 'No variables', 'late-variable'), ('/ui/clients', 'No nodes yet', 'late-node'),
             ('/ui/events', 'Token written', 'late-variable'), ('/ui/locks', 'Nobody holds', 'late-lock'),
             ('/ui/access', 'Bootstrap Token', 'late-policy'), ('/ui/variables', 'No variables', 'late-variable'),
             ('/ui/access', 'Bootstrap Token', 'late-policy'), ('/ui/access', 'Bootstrap Token', 'late-policy')]
    windows = []
    try:
        server.token_with('early', 'node { policy = "read" }')
        page.ask('POST', '/timeouts', {'pageLoad': 45_000})
        for path, loaded, _ in views:
            windows.append(page.ask('POST', '/window/new', {'type': 'window'})['handle'])
            page.ask('POST', '/window', {'handle': windows[-1]})
            server.open(page, path)
            page.see(loaded)
        server.put('late-variable', {'k': 'v'})
        server.api('PUT', '/v1/var/late-lock?lock-acquire', {'Lock': {'TTL': '10m'}})
        server.token_with('late-policy', 'node { policy = "read" }')
        link = rpc.Rpc(server.rpc)
        rpc.register(link, [{'Name': 'late-node'}])
        link.close()
        for window, (_, _, changed) in zip(windows, views, strict=True):
            page.ask('POST', '/window', {'handle': window})
            assert not page.run('return document.hidden')
            page.see(changed)
    finally:
        for window in windows:
            page.ask('POST', '/window', {'handle': window})
            page.ask('DELETE', '/window')
        page.ask('POST', '/window', {'handle': first})
        page.ask('POST', '/timeouts', {'pageLoad': 300_000})
        server.stop()


TESTS = [large_folder, hidden_tab, many_windows]
