"""Follows its settings and a secret, and works only while it holds a lock. Start it on several machines.

    holdfast var put app/settings greeting=hello
    holdfast var put app/secret password=swordfish
    HOLDFAST_TOKEN=... python3 worker.py app

The token must read and write the variables below app/. HOLDFAST_HTTP_ADDR names the agent of this machine, if that is
not at http://127.0.0.1:4646. The agent hides the loss of a server.
"""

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
from typing import Any

API = os.environ.get("HOLDFAST_HTTP_ADDR", "http://127.0.0.1:4646")
PREFIX = sys.argv[1]
TTL = 15
# The newest items of each variable that is followed.
items: dict[str, dict[str, str]] = {}


def call(method: str, path: str, body: object = None, timeout: float = 5) -> tuple[int, Any, str]:
    """Returns the status, the JSON and the index of a response. The status is 0 if there was none."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"X-Nomad-Token": os.environ.get("HOLDFAST_TOKEN", "")}
    request = urllib.request.Request(f"{API}/v1/var/{PREFIX}/{path}", data, headers, method=method)
    try:
        with urllib.request.urlopen(request, timeout=timeout) as response:
            return response.status, json.load(response), response.headers.get("X-Nomad-Index", "0")
    except urllib.error.HTTPError as error:
        if error.code != 409:
            print(f"{method} {path}: status {error.code}", file=sys.stderr)
        return error.code, None, "0"
    except (OSError, ValueError, http.client.HTTPException) as error:
        print(f"{method} {path}: {error}", file=sys.stderr)
        return 0, None, "0"


def follow(name: str) -> None:
    """Keeps a variable's items current. After a failure, the last items stay in use."""
    index = "0"
    while True:
        status, variable, index = call("GET", f"{name}?index={index}&wait=1m", timeout=75)
        if status == 200:
            items[name] = variable.get("Items") or {}
        else:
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
    while not ended.is_set():
        greeting, password = items["settings"].get("greeting", ""), items["secret"].get("password", "")
        result = {"greeting": greeting, "password_length": str(len(password)), "fence": str(fence)}
        if call("PUT", f"result?fence={fence}", {"Items": result})[0] == 409:
            return
        ended.wait(1)


def lead() -> None:
    """Waits for the lock, and works until it is lost."""
    path = f"lock?lock-acquire&keep-items&wait=1m&owner={socket.gethostname()}"
    status, variable, _ = call("PUT", path, {"Lock": {"TTL": f"{TTL}s"}}, timeout=75)
    if status != 200:
        return
    lock, ended = {"Lock": {"ID": variable["Lock"]["ID"]}}, threading.Event()
    try:
        # Nothing says when during the wait the lock was granted, so a renewal starts the clock.
        sent = time.monotonic()
        if call("PUT", "lock?lock-renew", lock)[0] == 200:
            threading.Thread(target=renew, args=(lock, sent + TTL, ended), daemon=True).start()
            print(f"working with fence {variable['Fence']}", flush=True)
            work(variable["Fence"], ended)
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
