"""A cancelled child exits immediately, although it inherits the node's blocked SIGTERM."""

import os
import sys
from unittest.mock import Mock

import pytest
import trio

from akshi_mesh.features.backups import making
from akshi_mesh.features.notify import service as notify

pytestmark = pytest.mark.slow("processes")

STUCK = """#!{python}
import os, signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
open(sys.argv[0] + ".new", "w").write(str(os.getpid()))
os.rename(sys.argv[0] + ".new", sys.argv[0] + ".pid")
time.sleep(60)
"""


def pack(folder):
    return making._run_packer(Mock(encode=bytes, folder=folder))


def show_notice(_folder):
    return notify._show_on_desktop(Mock(ids=["request"]))


@pytest.mark.parametrize("run_child", [pack, show_notice])
async def test_cancelled_child_is_killed_without_a_wait(run_child, tmp_path, monkeypatch, recwarn):
    program = tmp_path / "notify-send"
    program.write_text(STUCK.format(python=sys.executable))
    program.chmod(0o755)
    monkeypatch.setattr(making, "_PACKER", (str(program),))
    monkeypatch.setenv("PATH", str(tmp_path))
    pid_file = program.with_suffix(".pid")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_child, tmp_path)
        while not pid_file.exists():
            await trio.sleep(0.01)
        nursery.cancel_scope.cancel()

    with pytest.raises(ProcessLookupError):
        os.kill(int(pid_file.read_text()), 0)
    assert not recwarn.list  # trio warns when it gives up on SIGTERM, five seconds later
