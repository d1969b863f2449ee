"""Checks the image's command `consul` against an agent with ACLs."""

import base64
import json

from image import HOST, start
from rig import IMAGE, api, attempt, cleaned_up, eventually, expect, same, step

TOKEN = 'any "text" \\ $1'
BYTES = bytes(range(256)) + b"\n\n"
ODD_KEY = 'odd/a b?&#%2F+[é]:"'
# The format of Consul's export. The flags are those of its locks, and do not fit into a float.
EXPORT = json.dumps(
    [
        {"key": "moved/bytes", "flags": 3304740253564472345, "value": base64.b64encode(BYTES).decode()},
        {"key": "moved/folder/", "flags": 0, "value": ""},
        {"key": "moved/large", "flags": 0, "value": base64.b64encode(BYTES * 1500).decode()},
        {"key": f"moved/{ODD_KEY}", "flags": 1, "value": "eA=="},
    ],
    indent="\t",
    ensure_ascii=False,
).encode()


def consul(*arguments: str, status: int = 0, stdin: bytes = b"") -> bytes:
    """Returns the output or, if the command is to fail, its message."""
    done = attempt("podman", "exec", "--interactive", "one", "consul", *arguments, stdin=stdin)
    expect(done.returncode == status, done)
    return done.stderr if status else done.stdout


def cluster() -> None:
    acl = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": TOKEN}}
    variables = [f"--env=CONSUL_LOCAL_CONFIG={json.dumps({'acl': acl})}", f"--env=CONSUL_HTTP_TOKEN={TOKEN}"]
    start(*variables, IMAGE, "agent", "-dev", "-client=0.0.0.0", "-node=one")
    rows = [line.split()[:4] for line in eventually(lambda: consul("members")).decode().splitlines()]
    same([["Node", "Address", "Status", "Type"], ["one", "127.0.0.1:8300", "alive", "server"]], rows)
    consul("members", "-status=failed", status=2)
    consul("members", "-http-addr=127.0.0.1:1", status=1)
    said = consul("info")
    expect(b"\tleader = true\n" in said and b"\tstate = Leader\n" in said, said)
    consul("info", "-http-addr", "http://127.0.0.1:1", status=1)


def keys() -> None:
    same(f"Success! Data written to: {ODD_KEY}\n".encode(), consul("kv", "put", ODD_KEY, "-", stdin=BYTES))
    same(BYTES + b"\n", consul("kv", "get", f"/{ODD_KEY}"))
    consul("kv", "put", "-flags=18446744073709551615", "-base64", "app/a", "b25l")
    consul("kv", "put", "app/b/c")
    same(b"app/a:one\napp/b/c:\n", consul("kv", "get", "-recurse", "app"))
    same(b"app/a\napp/b/\n", consul("kv", "get", "-keys", "app/"))
    fields = dict(line.split() for line in consul("kv", "get", "-detailed", "-base64", "app/a").decode().splitlines())
    same(("18446744073709551615", "b25l", "-"), (fields["Flags"], fields["Value"], fields["Session"]))
    said = consul("kv", "put", "-cas", "-modify-index=0", "app/a", "two", status=1)
    expect(b"key already exists" in said, said)
    consul("kv", "put", "app/a", "@/absent", status=1)
    consul("kv", "delete", "-cas", "-modify-index=1", "app/a", status=1)
    consul("kv", "delete", "-cas", "-modify-index", fields["ModifyIndex"], "app/a")
    same(b"Error! No key exists at: app/a\n", consul("kv", "get", "app/a", status=1))
    consul("kv", "delete", "-recurse", "app")
    same(b"[]\n", consul("kv", "export", "app"))


def locks() -> None:
    session = api(HOST, "session/create", "PUT", b"{}", TOKEN)["ID"]
    same(b"Success! Lock acquired on: lock\n", consul("kv", "put", "-acquire", f"-session={session}", "lock"))
    same(session, api(HOST, "kv/lock", token=TOKEN)[0]["Session"])
    same(b"Success! Lock released on: lock\n", consul("kv", "put", "-release", f"-session={session}", "lock"))


def export_and_import() -> None:
    consul("kv", "import", "-", stdin=EXPORT)
    same(EXPORT + b"\n", consul("kv", "export", "moved"))
    same(b"Imported: copy/a\n", consul("kv", "import", "-prefix=copy/", '[{"key": "a", "value": "eA=="}]'))
    said = consul("kv", "import", '[{"key": "half/a", "value": ""}, {"key": "half/b", "value": "!"}]', status=1)
    expect(b"entry 2" in said, said)
    consul("kv", "import", "-", status=1)
    same(b"", consul("kv", "get", "-keys", "half/"))


def refusals() -> None:
    expect(b"403" in consul("kv", "put", "-token=wrong", "key", status=1), "a wrong token is not named")
    expect(b"no flag -absent" in consul("kv", "get", "-absent", "key", status=1), "the flag is not named")
    expect(b"This is holdfast" in consul("connect", "envoy", status=127), "holdfast is not named")


def check_command() -> None:
    with cleaned_up():
        if step("consul: members and info", cluster):
            step("consul: kv get, put and delete", keys)
            step("consul: locks", locks)
            step("consul: kv export and import", export_and_import)
            step("consul: refusals", refusals)
