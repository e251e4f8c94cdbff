"""A reader that closes the pipe early, like `head`, affects neither check results nor
saved files.
"""

import os
import sys
from contextlib import suppress
from types import SimpleNamespace

import pytest

from akshi_mesh.cli import output
from akshi_mesh.cli.answers import SaveOptions
from akshi_mesh.cli.session import print_report
from akshi_mesh.commands.task.follow import follow
from akshi_mesh.errors import CommandFailed
from sync.tasks.states import TaskState

COMPLETED = TaskState.COMPLETED


@pytest.fixture
def closed():
    reader, writer = os.pipe()
    os.close(reader)
    with suppress(BrokenPipeError), os.fdopen(writer, "w") as stream:
        yield stream


@pytest.mark.parametrize("as_json", [False, True])
def test_failed_check_still_fails_when_stdout_is_closed(closed, monkeypatch, as_json):
    monkeypatch.setattr(sys, "stdout", closed)
    finding = {"what": "audit log", "ok": False, "why": "long " * 9_000, "remedy": ""}
    with pytest.raises(CommandFailed, match="verify found 1 problem"):
        print_report(
            SimpleNamespace(as_json=as_json), {"ok": False, "findings": [finding]}, what="verify"
        )


def test_result_files_are_saved_when_stdout_is_closed(closed, monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "stdout", closed)
    result = {"artifacts": [{"parts": [{"raw": "aGk=", "filename": "a.txt"}]}]}
    task = {"id": "ab", "final": True, "state": COMPLETED, "text": "done", "result": result}
    node = SimpleNamespace(download=lambda *_: b"hi")
    follow(
        SimpleNamespace(as_json=False, node=lambda: node),
        task,
        "1s",
        SaveOptions(tmp_path),
        stream=None,
    )
    assert (tmp_path / "a.txt").read_bytes() == b"hi"


def test_closed_pipe_raises_outside_ignoring_closed_pipes(closed, monkeypatch):
    """Otherwise `logs --follow | head` would never end."""
    monkeypatch.setattr(sys, "stdout", closed)
    with output.ignoring_closed_pipes():
        output.print_lines("ignored")
    with pytest.raises(BrokenPipeError):
        output.print_lines("a line of the log")
