"""The supplier example works as its README says, and its order survives a restart."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests import seaweed
from tests.postgres import needs_postgres
from tests.promises import world
from tests.testnet.pair import reserved_port

pytestmark = [pytest.mark.slow("services"), needs_postgres, seaweed.needs_seaweed]
EXAMPLE = Path(__file__).parents[2] / "examples/supplier"
PORTS = ("4870", "5499", "8399")


def test_agent_has_at_most_55_lines():
    assert len((EXAMPLE / "quoter.py").read_text().splitlines()) <= 55


@pytest.fixture
def folder():
    """A copy of the example, with free ports."""
    with world.directory() as parent, ExitStack() as stack:
        ports = {old: stack.enter_context(reserved_port()).getsockname()[1] for old in PORTS}
        copy = Path(shutil.copytree(EXAMPLE, parent / "example"))
        for file in filter(Path.is_file, copy.iterdir()):
            file.write_text(
                re.sub("|".join(PORTS), lambda old: str(ports[old[0]]), file.read_text())
            )
        yield copy


@pytest.mark.timeout(900)
def test_retailer_gets_a_quote_and_one_order_across_a_restart(folder):
    path = f"{Path(sys.executable).parent}:{seaweed.PROGRAM.parent}:{os.environ['PATH']}"
    options = {"cwd": folder, "env": os.environ | {"PATH": path}, "text": True}
    setup, ask, order, approve, stop = re.findall(
        r"```sh\n(.*?)```", (folder / "README.md").read_text(), re.S
    )

    def run(script, *, check=True):
        command = ["bash", "-euo" if check else "-uo", "pipefail", "-c", script]
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, check=False, **options
        )
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done.stdout

    with subprocess.Popen(["python3", "servers.py"], stdout=subprocess.PIPE, **options) as servers:
        try:
            assert servers.stdout.readline() == "ready\n"
            run(setup)
            assert "2 tea: 7.00" in run(ask)
            task = run(order).split()[0]
            pending = "akshi-node approvals list --json --home supplier"
            world.wait_until(lambda: "2 tea: 7.00" in run(pending), "the approval request")
            run(approve)
            assert "2 tea: 7.00, order 1" in run(f"akshi-node task watch {task} --home retailer")
            refused = run(f"{ask.splitlines()[-1].replace(': 2', ': 6')} 2>&1", check=False)
            assert "rejected" in refused
            assert "5 in stock" in refused  # the order has taken its two once
        finally:
            run(stop, check=False)
            servers.terminate()
