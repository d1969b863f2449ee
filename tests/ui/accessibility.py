"""The checks for people with other eyes and hands, for whatever a window shows now."""
import os

from browser import Browser

JUDGE = ''';window.judged = ''; axe.run().then(found => { window.judged = JSON.stringify(
    found.violations.map(one => [one.id, one.help, one.nodes.map(node => node.html)])); });'''
UNNAMED = '''return [...document.querySelectorAll('a, button, input, select, textarea')]
    .filter(one => !(one.getAttribute('aria-label') || one.textContent.trim() || one.labels?.length))
    .map(one => one.outerHTML)'''


def emulate(page: Browser, width: int, scheme: str) -> None:
    """Gives the window a width and a colour scheme."""
    page.devtools('Emulation.setDeviceMetricsOverride', width=width, height=800, deviceScaleFactor=1, mobile=False)
    page.devtools('Emulation.setEmulatedMedia', features=[{'name': 'prefers-color-scheme', 'value': scheme}])
    page.until('return innerWidth === arguments[0]', width)


def check(page: Browser, name: str) -> None:
    """Checks the window wide and light, and narrow and dark. Saves pictures in the directory UI_PICTURES, if it is set.

    Without axe-core, whose absence the runner reports, only the names and the width are checked.
    """
    assert not (unnamed := page.run(UNNAMED)), (name, unnamed)
    assert page.run('return document.querySelectorAll("h1").length') == 1, name
    # A panel that loads is dimmed.
    page.until('return !document.querySelector("[aria-busy=true]")')
    try:
        for width, scheme in (1280, 'light'), (390, 'dark'):
            emulate(page, width, scheme)
            if directory := os.environ.get('UI_PICTURES'):
                page.picture(os.path.join(directory, f'{name}-{scheme}.png'))
            assert page.run('return document.documentElement.scrollWidth') <= width, f'{name} is wider than {width}'
            if os.path.isfile(os.environ.get('AXE', '')):
                with open(os.environ['AXE'], encoding='utf-8') as file:
                    page.run(file.read() + JUDGE)
                assert (found := page.until('return window.judged')) == '[]', f'{name}, {scheme}: {found}'
    finally:
        emulate(page, 1280, 'light')
