"""Only a node that is set up at a terminal compiles the Python runtime ahead of time."""

import os
import subprocess
import sys

import pytest

from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def test_run_init_compiles_at_a_terminal():
    screen, terminal = os.openpty()
    with world.directory() as directory:
        home = directory / "home"
        log = home / "node.log"
        subprocess.run(
            (sys.executable, "-m", "akshi_mesh", "run", "--init", "--detach", "--listen", "off"),
            env=os.environ | {"AKSHI_HOME_DIR": str(home), "XDG_CACHE_HOME": f"{directory}/cache"},
            stderr=terminal,
            check=True,
        )
        try:
            world.wait_until(lambda: "python.compiling" in log.read_text(), what="compilation")
            status = world.typed(home, "status")
            assert status.code == 0
        finally:
            world.typed(home, "stop")
            os.close(terminal)
            os.close(screen)
        assert "Traceback" not in log.read_text()


def test_noninteractive_init_does_not_precompile(monkeypatch):
    started = []
    monkeypatch.setattr("akshi_mesh.node.run_node", started.append)
    monkeypatch.setattr("akshi_mesh.cli.output.detach", lambda: None)
    monkeypatch.setattr("akshi_mesh.process.logs.configure_logs", lambda *_: None)
    with world.directory() as directory:
        world.typed(directory / "home", "run", "--init")
    assert [start.precompile for start in started] == [False]
