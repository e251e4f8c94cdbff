"""The commands in "Run a fleet" print what the page shows."""

import os
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from testnet.broker import find_nats_server
from tests.brokers import needs_broker
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for, running_homes

pytestmark = pytest.mark.slow


@needs_broker
def test_fleet_howto_works_as_written(monkeypatch):
    page = Page.read(ROOT / "docs/howto/sites.md", "Run a fleet")
    ports, keepers = ports_for([page])
    programs = [str(ROOT / ".venv/bin"), str(Path(find_nats_server()).parent), os.environ["PATH"]]
    with tempfile.TemporaryDirectory(prefix="akshi") as short, ExitStack() as held:
        for keeper in keepers:  # nats-server may listen at a port that is only bound
            held.enter_context(keeper)
        directory = Path(short).resolve()
        monkeypatch.chdir(directory)
        monkeypatch.setenv("AKSHI_HOME_DIR", str(directory / "home"))
        monkeypatch.setenv("PATH", os.pathsep.join(programs))
        monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
        with closing(Workbench(page, directory, ports)) as bench:
            for step in page.steps:
                bench.do(step)
            assert {home.name for home in running_homes(directory)} == {"hq", "gpu-1", "ci"}
        assert not running_homes(directory)
