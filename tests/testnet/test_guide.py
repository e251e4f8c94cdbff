"""Follow docs/howto/testnet.md as a user would, without forked nodes."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from testnet.mesh import running_mesh
from testnet.processes import COMMAND, wait_for
from tests.promises import world

pytestmark = pytest.mark.slow("night")

GUIDE = (Path(__file__).parents[2] / "docs/howto/testnet.md").read_text()


def test_the_commands_and_the_example_test_work():
    with world.directory() as directory:
        for name, text in re.findall(r"^`([\w.]+)`:\n\n```\w+\n(.*?)```", GUIDE, re.S | re.M):
            (directory / name).write_text(text)
        printed = ""
        try:
            for line in re.findall(r"^ *akshi-node (.*)", GUIDE, re.M):
                command = [*COMMAND, *shlex.split(line)]
                printed += subprocess.check_output(command, cwd=directory, text=True)
        finally:
            subprocess.call([*COMMAND, "testnet", "down", "--home", directory / "net"])
        assert "task 1: hello" in printed
        subprocess.check_call([sys.executable, "-m", "pytest", "test_counter.py"], cwd=directory)


def test_a_cut_link_is_relayed_and_becomes_direct_when_healed():
    with world.directory() as directory, running_mesh(directory) as mesh:
        client = mesh["node-1"].client
        mesh.cut("node-1", "node-2")
        assert client.ask("node-2/echo", "relayed") == "relayed"
        assert mesh.status()[0]["relayed"] == ["node-2"]
        mesh.heal()
        wait_for(lambda: not mesh.status()[0]["relayed"], "a direct link")
        assert "entry" in mesh["node-2"].client.ask("node-1/scribe", "rights are unchanged")
