"""Browser tests of searches, of the tree's position, and of deleted and erased variables."""
import accessibility
import rpc
from browser import Browser
from consul_edits import with_keys
from history import items
from servers import Server, answer
from services import instance, publish, with_node

FIELD = 'return document.querySelector("main input[type=search]")?.value'
TOP = 'return document.querySelector(".side").scrollTop'


def texts(selector: str) -> str:
    """Returns a script that joins the visible texts of some elements."""
    visible = f'[...document.querySelectorAll("{selector}")].filter(one => one.checkVisibility())'
    return f'return {visible}.map(one => one.textContent).join()'


def search_and_return(page: Browser, wanted: str, links: str, first: str) -> None:
    """Searches, follows the first result, and goes back to the same results."""
    page.type('main input[type=search]', wanted)
    shown = f'{texts(links)}.startsWith(arguments[0] + ",")'
    page.until(shown, first)
    address = page.run('return location.href')
    page.click(links, first)
    page.until('return location.href !== arguments[0]', address)
    page.run('history.back()')
    page.until(f'{FIELD} === arguments[0]', wanted)
    page.until(shown, first)


def searches_of_names(page: Browser, _: Server) -> None:
    """The exact name is found among more matches than are shown, in any letter case."""
    with with_keys(page) as server:
        for path in [f'a/Web-{number}' for number in range(205)] + ['z/Web']:
            server.put(path, {'k': 'v'})
            server.consul('PUT', f'/v1/kv/{path}', b'v')
        server.consul('PUT', '/v1/kv/%C3%9C%20(1)%5C', b'v')
        for view in 'variables', 'consul':
            server.open(page, f'/ui/{view}')
            search_and_return(page, 'wEB', '.tree a', 'z/Web')
            page.see('200 or more found')
            accessibility.check(page, f'search-{view}')
        page.type('main input[type=search]', 'ü (1)\\')
        page.see('1 found')

        server.open(page, '/ui/variables/path/a')
        page.click('.tree a', 'Web-99')
        top = page.run(TOP)
        assert top > 1000
        page.see('holdfast var get a/Web-99')
        assert page.run(TOP) == top
        page.run('history.back()')
        page.see('Choose a variable.')
        assert page.run(TOP) == top


def searches_of_lists(page: Browser, _: Server) -> None:
    """Nodes and services are found in the same way."""
    with with_node(page) as (server, node):
        link = rpc.Rpc(server.rpc)
        rpc.register(link, [{'Name': 'a-web-03'}])
        link.close()
        publish(server, node, [instance('a-web', 80), instance('web', 81)])
        server.open(page, '/ui/clients')
        search_and_return(page, 'WEB-03', '.v-row a[href*=clients]', 'web-03')
        server.open(page, '/ui/services')
        search_and_return(page, 'WEB', 'tbody a', 'web')


def restore_and_erase(page: Browser, _: Server) -> list[str]:
    """The latest deletion is first and has a button. An erased value leaves the page, whoever erases it."""
    with with_keys(page) as server:
        for path in 'b', 'a', 'c':
            first = server.put(path, {'k': f'secret-{path}'})['ModifyIndex']
            server.api('DELETE', f'/v1/var/{path}')
        server.open(page, '/ui/variables/deleted')
        page.until(f'{texts(".detail tbody a")} === "c,a,b"')
        page.click('[aria-label="Restore c"]')
        page.click('dialog button', 'Restore')
        page.until(f'{texts(".detail tbody a")} === "a,b"')
        assert items(server, 'c') == {'k': 'secret-c'}

        page.click('.detail a', 'b')
        page.click('button', 'Erase the history')
        page.click('dialog button', 'Erase')
        page.see('No versions are kept.')
        assert not server.api('GET', '/v1/holdfast/history/b')['Versions']

        server.open(page, '/ui/variables/var/c')
        page.click(f'[aria-label="View version {first}"]')
        page.click('button', 'Show its values')
        page.see('secret-c')
        server.api('DELETE', '/v1/holdfast/history/c')
        page.until('return !document.body.innerHTML.includes("secret-c")', within=20)
    return [answer('/v1/var/b', 404)]


TESTS = [searches_of_names, searches_of_lists, restore_and_erase]
