"""Nodes that cannot reach each other join, and exchange a chat, a file and journal entries."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.brokers import needs_broker

pytestmark = pytest.mark.slow


@needs_broker
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can set up routers")
def test_two_homes_behind_nat_and_an_office_behind_a_proxy_work_together() -> None:
    if shutil.which("nft") is None and not os.environ.get("AKSHI_TOOLCHAINS"):
        pytest.skip("no nft: make nftables")
    namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    shell = ["sh", "-c", '"$@"; exit $?', "sh"]  # as process 1, a command would act as an init
    done = subprocess.run(
        [*namespaces, *shell, sys.executable, "-m", "tests.testnet.behind_nat"],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    ben, cat = done.stdout.splitlines()
    assert ben.startswith("ben through ")
    assert cat == "cat through wss://198.51.100.1:443"
