"""Runs the parts that the arguments name. The script `run` starts this in its namespaces."""

import json
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from backup import check_backup
from command import check_command
from compose import check_compose
from image import check_image
from project import check_project
from replacement import check_replacement
from rig import BACKEND_PORT, SUBNET, counts, podman

PARTS = {
    "image": check_image,
    "command": check_command,
    "backup": check_backup,
    "replacement": check_replacement,
    "compose": check_compose,
}

# The public key of RFC 7515, appendix A.3. Like Consul, holdfast checks the key set of a new auth method.
ISSUERS_KEY = {
    "kty": "EC",
    "crv": "P-256",
    "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
    "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
}


class Backend(BaseHTTPRequestHandler):
    """The service that the projects register and check, and the issuer that their auth methods name."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"keys": [ISSUERS_KEY]}).encode() if self.path == "/jwks" else b"backend")

    def log_message(self, format: str, *args: object) -> None:
        pass


def main(parts: list[str]) -> int:
    podman("network", "create", f"--subnet={SUBNET}.0/24", "test")
    threading.Thread(target=ThreadingHTTPServer(("", BACKEND_PORT), Backend).serve_forever, daemon=True).start()
    for part in parts or [*PARTS, str(Path(__file__).with_name("projects"))]:
        if part in PARTS:
            PARTS[part]()
            continue
        for path in sorted(Path(part).glob("*.json")) or [Path(part)]:
            check_project(path)
    print(f"\npackage: {counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
