"""nginx as the floor of a benchmark: a server that looks nothing up. The variable NGINX names the program."""

import os
from contextlib import ExitStack

import rig


def start(stack: ExitStack, directives: str, secure: bool, upstream: rig.Process | None = None) -> rig.Process:
    """Starts one process. `directives` go into its server, and may pass calls on to the upstream "next"."""
    server = rig.Process(stack, "nginx", secure)
    folder, tls, pool = server.folder, "", ""
    if secure:
        rig.certificates(folder)
        tls = f"ssl_certificate {folder}/server.pem; ssl_certificate_key {folder}/server-key.pem;"
    if upstream:
        pool = f"upstream next {{ server 127.0.0.1:{upstream.port}; keepalive 8; keepalive_requests 1000000000; }}"
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (folder / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid {folder}/pid; error_log stderr;
        events {{ worker_connections 4096; }}
        http {{
            access_log off; ssl_protocols TLSv1.3; keepalive_requests 1000000000; default_type application/json;
            {" ".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)}
            {pool}
            server {{ listen 127.0.0.1:{server.port} {"ssl" if secure else ""}; {tls} {directives} }}
        }}
    """)
    server.start([os.environ["NGINX"], "-p", folder, "-c", folder / "nginx.conf"])
    server.await_answer("GET", "/")
    return server


def chain(stack: ExitStack) -> list[rig.Process]:
    """Starts a server whose reply is like that to a read of a key, and a proxy that calls it over TLS."""
    # The callers look for the key's name in the reply.
    reply = f"""return 200 '[{{"Key":"$1","Value":"{"v" * 220}"}}]';"""
    server = start(stack, f"location ~ ^/(?:v1/kv/)?(.*) {{ {reply} }}", secure=True)
    keep_alive = 'proxy_http_version 1.1; proxy_set_header Connection "";'
    proxy = f"proxy_pass https://next; proxy_ssl_protocols TLSv1.3; {keep_alive}"
    return [server, start(stack, f"location / {{ {proxy} }}", secure=False, upstream=server)]
