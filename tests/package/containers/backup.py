"""Types the backup and the restore of holdfast-containers(7), with a lost volume between them."""

import re
import tempfile
from pathlib import Path

from image import HOST, SERVER, start
from rig import IMAGE, api, cleaned_up, eventually, podman, run, same, step

GUIDE = Path(__file__).parents[3] / "man/holdfast-containers.7.md"


def back_up_and_restore() -> None:
    section = GUIDE.read_text().split("## Back up a container\n")[1].split("\n#")[0]
    section = section.replace("docker compose exec -T consul", "podman exec --interactive one")
    save, restore = re.findall(r"^\$ (.*)", section.replace("\\\n", ""), re.MULTILINE)
    with tempfile.TemporaryDirectory() as folder:
        start("--volume=first:/consul/data", IMAGE, *SERVER)
        eventually(lambda: api(HOST, "kv/kept", "PUT", b"42"))
        run("env", "-C", folder, "sh", "-ec", save)
        podman("rm", "--force", "--time=0", "one")
        start("--volume=second:/consul/data", IMAGE, *SERVER)
        run("env", "-C", folder, "sh", "-ec", restore)
    same(42, eventually(lambda: api(HOST, "kv/kept?raw")))


def check_backup() -> None:
    with cleaned_up():
        step("a snapshot restores by itself after the loss of the volume", back_up_and_restore)
