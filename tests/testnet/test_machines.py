"""Two machines: four commands from strangers to a task and a journal, and found again later."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can lay a cable")
@pytest.mark.timeout(400)
def test_two_machines_join_with_an_invitation_and_find_each_other_again() -> None:
    namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*namespaces, sys.executable, "-m", "tests.testnet.machines"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    answer, entry, again, peers = done.stdout.splitlines()
    assert answer == "answer: hello"
    assert "written by ada" in entry
    assert again == "again: found"
    assert "linked" in peers
