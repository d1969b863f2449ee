"""A headless Chromium, by the WebDriver protocol."""
import base64
import json
import os
import re
import shutil
import subprocess
import threading
import time
import urllib.error
import urllib.request

ELEMENT = 'element-6066-11e4-a52e-4f735466cecf'
KEYS = {'enter': '\ue007', 'down': '\ue015', 'tab': '\ue004', 'escape': '\ue00c', 'end': '\ue010'}


def programs():
    """Chromium's headless shell and chromedriver, or None. The whole browser takes much more CPU time."""
    found = [next(filter(None, map(shutil.which, names)), None)
             for names in (('chromium-headless-shell', 'chrome-headless-shell'), ('chromedriver',))]
    return found if all(found) else None


def start_driver(driver):
    """Starts chromedriver, and returns its process and its URL.

    chromedriver picks a port that is free for IPv6, and exits if that port is in use for IPv4. Other tests hold
    thousands of ports, so it is started again after that failure alone.
    """
    for attempt in range(30):
        time.sleep(0.02 * attempt)
        process = subprocess.Popen([driver, '--port=0'], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        limit = threading.Timer(120, process.kill)
        limit.start()
        output = ''
        try:
            for line in process.stdout:
                output += line
                if started := re.search(r'started successfully on port (\d+)', line):
                    return process, f'http://127.0.0.1:{started[1]}'
        finally:
            limit.cancel()
        process.wait()
        if 'port not available' not in output:
            break
    raise RuntimeError(f'{driver} did not start; it ended with {process.returncode} and printed:\n{output}')


class Browser:
    """One window, with a profile of its own."""

    def __init__(self, size=(1280, 800), dark=False):
        chromium, driver = programs()
        self.process, self.base = start_driver(driver)
        args = ['--disable-gpu', '--disable-dev-shm-usage', '--no-first-run', '--disable-background-networking',
                '--disable-component-update', '--disable-sync', f'--window-size={size[0]},{size[1]}',
                # The browser ends with this pipe. Debian starts it from a script, and chromedriver kills only that.
                '--remote-debugging-pipe']
        if os.geteuid() == 0:
            args.append('--no-sandbox')
        if dark:
            args += ['--force-dark-mode', '--blink-settings=preferredColorScheme=0']
        options = {'binary': chromium, 'args': args}
        wanted = {'browserName': 'chrome-headless-shell', 'goog:chromeOptions': options,
                  'goog:loggingPrefs': {'browser': 'ALL', 'performance': 'ALL'}}
        self.session = ''
        self.first = None
        answer = self.ask('POST', '/session', {'capabilities': {'alwaysMatch': wanted}})
        self.session = '/session/' + answer['sessionId']
        self.devtools('Emulation.setDeviceMetricsOverride', width=size[0], height=size[1], deviceScaleFactor=1, mobile=False)

    def ask(self, method, path, body=None):
        """One command."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.base + self.session + path, data, {'Content-Type': 'application/json'}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=180) as reply:
                return json.load(reply)['value']
        except urllib.error.HTTPError as error:
            value = json.load(error)['value']
            raise RuntimeError(f"{value['error']}: {value['message'].splitlines()[0]}") from None

    def devtools(self, command, **params):
        """One command of the DevTools protocol."""
        return self.ask('POST', '/goog/cdp/execute', {'cmd': command, 'params': params})

    def begin(self, script):
        """Has each page run a script before its own; an empty one ends that."""
        if self.first:
            self.devtools('Page.removeScriptToEvaluateOnNewDocument', identifier=self.first)
        self.first = self.devtools('Page.addScriptToEvaluateOnNewDocument', source=script)['identifier'] if script else None

    def open(self, url):
        """Goes to an address, as if typed."""
        self.ask('POST', '/url', {'url': url})

    def run(self, script, *args):
        """Runs a function's body in the page."""
        return self.ask('POST', '/execute/sync', {'script': script, 'args': args})

    def until(self, script, *args, within=90):
        """Waits until a script gives something true, and gives it. There is time enough for a busy machine."""
        end = time.monotonic() + within
        while True:
            value = self.run(script, *args)
            if value:
                return value
            if time.monotonic() > end:
                raise AssertionError(f'never came true: {script} {args}; the page says: {self.text()[:700]}')
            time.sleep(0.05)

    def text(self):
        """What can be read on the page."""
        return self.run('return document.body.innerText')

    def see(self, text, within=90):
        """Waits for a text."""
        self.until('return document.body.innerText.includes(arguments[0])', text, within=within)

    def element(self, selector, text=''):
        """Waits for the element that fits, and can be seen."""
        found = self.until('''return [...document.querySelectorAll(arguments[0])]
            .find(one => one.checkVisibility() && one.textContent.includes(arguments[1])) ?? null''', selector, text)
        return found[ELEMENT]

    def use(self, selector, text, *commands):
        """Does something with an element. What is redrawn at that moment is looked for again."""
        for turn in range(10):
            try:
                element = self.element(selector, text)
                for command, body in commands:
                    self.ask('POST', f'/element/{element}/{command}', body)
                return
            except RuntimeError as error:
                if turn == 9 or not re.match('stale|element click intercepted|element not interactable', str(error)):
                    raise
                time.sleep(0.1)

    def click(self, selector, text=''):
        """Clicks as a user does."""
        self.use(selector, text, ('click', {}))

    def type(self, selector, text, clear=True):
        """Types into a field."""
        self.use(selector, '', *([('clear', {})] if clear else []), ('value', {'text': text}))

    def press(self, key):
        """Presses a key, wherever the focus is."""
        active = self.ask('GET', '/element/active')[ELEMENT]
        self.ask('POST', f'/element/{active}/value', {'text': KEYS.get(key, key)})

    def console(self):
        """What the console says since the last look."""
        return [one['message'] for one in self.ask('POST', '/se/log', {'type': 'browser'})]

    def requests(self):
        """Where the page has sent requests since the last look."""
        sent = []
        for entry in self.ask('POST', '/se/log', {'type': 'performance'}):
            message = json.loads(entry['message'])['message']
            if message['method'] == 'Network.requestWillBeSent':
                sent.append(message['params']['request']['url'])
        return sent

    def picture(self, path):
        """Saves what the window shows."""
        with open(path, 'wb') as file:
            file.write(base64.b64decode(self.ask('GET', '/screenshot')))

    def close(self):
        """Ends the browser. chromedriver removes the profile that it has made."""
        try:
            self.ask('DELETE', '')
        except (OSError, RuntimeError):
            pass
        self.process.terminate()
        self.process.wait()
