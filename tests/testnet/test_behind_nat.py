"""Nodes that cannot reach each other join, and exchange a chat, a file and journal entries."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.brokers import needs_broker

pytestmark = pytest.mark.slow
needs_routers = pytest.mark.skipif(
    os.geteuid() != 0 or not (shutil.which("nft") or os.environ.get("AKSHI_TOOLCHAINS")),
    reason="only root can set up routers, with nft: make nftables",
)


def in_namespaces(module: str) -> list[str]:
    """Run a program in namespaces of its own, and return the lines that it prints."""
    namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    shell = ["sh", "-c", '"$@"; exit $?', "sh"]  # as process 1, a command would act as an init
    done = subprocess.run(
        [*namespaces, *shell, sys.executable, "-m", module],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@needs_broker
@needs_routers
def test_two_homes_behind_nat_and_an_office_behind_a_proxy_work_together() -> None:
    ben, cat = in_namespaces("tests.testnet.behind_nat")
    assert ben.startswith("ben through ")
    assert cat == "cat through wss://198.51.100.1:443"
