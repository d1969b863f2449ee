"""Starts the node, and runs the parts that the arguments name. The script `run` starts this in its namespaces."""

import os
import subprocess
import sys
from pathlib import Path

import node
from chart import check_chart
from hashicorp import check_hashicorp
from manifests import check_manifests
from rig import counts, step

PARTS = {"chart": check_chart, "manifests": check_manifests, "hashicorp": check_hashicorp}


def main(archive: str, *parts: str) -> int:
    image = Path(archive).resolve()
    os.chdir(Path(__file__).parents[3])
    if step("a node with a real kubelet", lambda: node.start(image)):
        for part in parts or PARTS:
            failed = counts["failed"]
            if part == "shell":
                subprocess.run(["bash"], check=False)
            else:
                PARTS[part]()
            if counts["failed"] > failed:
                node.show_pods()
    else:
        node.show_logs()
    print(f"\npackage: {counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} skipped")
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
