"""Follows its settings and a secret, and works only while it holds a lock. Start it on several machines.

    holdfast var put app/settings greeting=hello
    holdfast var put app/secret password=swordfish
    HOLDFAST_TOKEN=... python3 worker.py app

The token must read and write the variables below app/. HOLDFAST_HTTP_ADDR names the agent of this machine, if that is
not at http://127.0.0.1:4646. The agent hides the loss of a server.
"""

import contextlib
import http.client
import json
import os
import signal
import socket
import sys
import threading
import time
import urllib.error
import urllib.request
import uuid
from typing import Any

API = os.environ.get("HOLDFAST_HTTP_ADDR", "http://127.0.0.1:4646")
PREFIX = sys.argv[1] if len(sys.argv) == 2 else sys.exit("usage: worker.py PREFIX")
TOKEN = os.environ.get("HOLDFAST_TOKEN", "").strip()
# Once the lock has expired, nobody gets it for DELAY seconds. A step of your work must take less time than that. Only
# the fence protects against a longer pause of this machine.
TTL, DELAY = 15, 15
# The agent is local, and a proxy must not see the token.
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# The newest items of each variable that is followed.
items: dict[str, dict[str, str]] = {}


def call(method: str, path: str, body: object = None, timeout: float = 5) -> tuple[int, Any, str]:
    """Returns the status, the JSON and the index of a response. The status is 0 if there was none."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{API}/v1/var/{PREFIX}/{path}", data, {"X-Nomad-Token": TOKEN}, method=method)
    try:
        with opener.open(request, timeout=timeout) as response:
            return response.status, json.load(response), response.headers.get("X-Nomad-Index", "0")
    except urllib.error.HTTPError as error:
        if error.code != 409:
            with contextlib.suppress(OSError, http.client.HTTPException):
                print(f"{method} {path}: {error.code}", error.read(200).decode(errors="replace"), file=sys.stderr)
        return error.code, None, error.headers.get("X-Nomad-Index", "0")
    except (OSError, ValueError, http.client.HTTPException) as error:
        # The text of a ValueError can quote the token.
        print(f"{method} {path}: {error if isinstance(error, OSError) else type(error).__name__}", file=sys.stderr)
        return 0, None, "0"


def follow(name: str) -> None:
    """Keeps a variable's items current. After a failure, the last items stay in use."""
    index = "0"
    while True:
        status, variable, index = call("GET", f"{name}?index={index}&wait=1m", timeout=75)
        if status == 200:
            items[name] = variable.get("Items") or {}
        elif status == 404 and index != "0":
            items.pop(name, None)
        else:
            index = "0"
            time.sleep(1)


def renew(lock: object, deadline: float, ended: threading.Event) -> None:
    """Renews a lock until `ended` is set. Sets that itself once the lock is lost, or may have expired."""
    pause = TTL / 3
    while not ended.wait(min(pause, deadline - time.monotonic())) and (sent := time.monotonic()) < deadline:
        status = call("PUT", "lock?lock-renew", lock, timeout=min(TTL / 3, deadline - sent))[0]
        if status in (404, 409):
            break
        # The TTL counts from the request, since the response may have been slow.
        deadline, pause = (sent + TTL, TTL / 3) if status == 200 else (deadline, 1)
    ended.set()


def work(fence: int, ended: threading.Event) -> None:
    """Stands for your work. The fence makes the servers refuse its result once a later holder has written one."""
    while not ended.is_set() and len(known := items.copy()) == 2:
        greeting, password = known["settings"].get("greeting", ""), known["secret"].get("password", "")
        result = {"greeting": greeting, "password_length": str(len(password)), "fence": str(fence)}
        if call("PUT", f"result?fence={fence}", {"Items": result})[0] in (403, 409):
            return
        ended.wait(1)


def lead() -> None:
    """Waits for the lock, and works until it is lost or a variable is deleted."""
    # With an ID of its own, a caller keeps its place in the queue, and can repeat a request whose response was lost.
    lock = {"Lock": {"ID": str(uuid.uuid4()), "TTL": f"{TTL}s", "LockDelay": f"{DELAY}s"}}
    path, ended = f"lock?lock-acquire&keep-items&wait=1m&owner={socket.gethostname()}", threading.Event()
    try:
        print("waiting for the lock", flush=True)
        while (response := call("PUT", path, lock, timeout=75))[0] != 200:
            time.sleep(1)
        fence = response[1]["Fence"]
        # Nothing says when during the wait the lock was granted, so a renewal starts the clock.
        sent = time.monotonic()
        if call("PUT", "lock?lock-renew", lock)[0] == 200:
            threading.Thread(target=renew, args=(lock, sent + TTL, ended), daemon=True).start()
            print(f"working with fence {fence}", flush=True)
            work(fence, ended)
            print("stopped working", flush=True)
    finally:
        ended.set()
        call("PUT", "lock?lock-release", lock)


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    for name in "settings", "secret":
        threading.Thread(target=follow, args=(name,), daemon=True).start()
    while True:
        if len(items) == 2:
            lead()
        time.sleep(1)


main()
