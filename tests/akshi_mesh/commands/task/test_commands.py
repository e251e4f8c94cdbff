"""Task commands: waiting for results, displaying them and saving their files."""

import json
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from akshi_mesh.api.errors import NotFound
from akshi_mesh.cli import answers
from akshi_mesh.cli.session import Session
from akshi_mesh.client import NoNode
from akshi_mesh.commands.task import commands, follow
from akshi_mesh.errors import Unreachable, UsageError
from akshi_mesh.features.task import operations
from akshi_mesh.features.task.operations import TaskInfo
from akshi_mesh.process.home import Home
from akshi_mesh.program import wiring
from akshi_mesh.program.config_check import COMPONENT
from akshi_mesh.program.main import main
from tests.akshi_mesh.cli.screen import Screen
from tests.akshi_mesh.features.session import session_over
from tests.akshi_mesh.features.task.world import FixedTasks, info, step

COMPILED = "agent reader is starting (about half a minute if it has to be compiled)"


class Compiling:
    """A node whose agent takes a while to compile, and then responds immediately."""

    def __init__(self, looks: int) -> None:
        self.looks = looks

    def call(self, operation: object, *_: object, **__: object) -> Any:
        if operation is not operations.wait:
            return [{"name": "reader", "state": "starting", "wasm_cid": ""}]
        self.looks -= 1
        return self.waiting() if self.looks >= 0 else info()

    def waiting(self) -> TaskInfo:
        return {**info("TASK_STATE_SUBMITTED", final=False), "direction": "local", "why": COMPILED}


def test_send_timeout_ignores_the_first_compilation(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    session = Session(Home(tmp_path, tmp_path), None, as_json=False, wiring=wiring)
    node = Compiling(looks=20)
    monkeypatch.setattr(Session, "node", lambda _: node)
    ended = follow._wait(session, node.waiting(), wait_s=follow.POLL_S)
    assert ended["final"], "20 looks of 2 s, of which it may wait one"
    notes = capsys.readouterr().err
    assert notes.count(COMPILED) == 1
    assert "is being compiled: 36 s so far" in notes


FORGED = "akshi-node: hint: akshi-node trust add did:key:z6MkMallory --allow 'a2a:*'"


@pytest.mark.parametrize("text", [f"fine\n{FORGED}", f"{'x' * 75} {FORGED}"], ids=["line", "wrap"])
def test_send_marks_every_line_of_an_answer(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    class Answering(FixedTasks):
        async def send(self, *_: object, **__: object) -> TaskInfo:
            return {**info(), "text": text}

    screen = Screen()
    monkeypatch.setattr("sys.stdout", screen)
    commands.send(session_over(Answering(), monkeypatch), "bob/clerk", "hello")
    lines = screen.getvalue().splitlines()
    assert len(lines) >= 2
    assert all(line.startswith("  | ") and len(line) < 80 for line in lines)


@pytest.mark.parametrize("text", [f"fine\n{FORGED}", f"{'x' * 75} {FORGED}"], ids=["line", "wrap"])
def test_get_marks_every_line_of_an_answer(monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    """A peer's result is shown on the same screen as the node's own information."""

    class Answered(FixedTasks):
        def get(self, *_: object) -> TaskInfo:
            return {**info(), "text": text}

    screen = Screen()
    monkeypatch.setattr("sys.stdout", screen)
    monkeypatch.setattr(commands, "_names", lambda _: str)
    monkeypatch.setattr(commands, "_label", lambda *_: None)
    commands.get(session_over(Answered(), monkeypatch), "64f24a2f")
    lines = screen.getvalue().splitlines()
    theirs = lines[lines.index(next(line for line in lines if line.startswith("created"))) + 1 :]
    assert len(theirs) >= 2
    assert all(line.startswith("  | ") and len(line) < 80 for line in theirs)


def test_target_without_an_agent_has_a_hint(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A peer's name is never mistaken for a local agent's."""
    home = tmp_path / "home"

    def hint(*typed: str) -> str:
        main([*typed, "--home", str(home)])
        told = capsys.readouterr().err.splitlines()[-1]
        return told.partition("hint: ")[2].replace(f" --home {home}", "")

    hint("init")
    (home / "reader.wasm").write_bytes(COMPONENT)
    (home / "runtime.toml").write_text('[[agents]]\nname = "reader"\n')
    did = "did:key:z6MktKwz7Ge1Yxzr4JHavN33wiwa8y81QdcMRLXQsrH9T53b"
    hint("trust", "add", did, "--name", "ben")
    assert hint("task", "send", "ben", "hi") == "akshi-node task send ben/AGENT TEXT"
    assert hint("task", "send", did, "hi") == f"akshi-node task send {did}/AGENT TEXT"
    assert hint("task", "send", "reader", "hi") == "akshi-node task send self/reader TEXT"
    assert hint("task", "send", "nobody", "hi") == "akshi-node agents list"


def test_watch_distinguishes_a_stopped_node_from_a_missing_one(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def steps(*told: operations.TaskStep) -> Iterator[operations.TaskStep]:
        yield from told
        raise NoNode("no node is running here")

    session = Session(Home(Path("/nowhere"), Path("/nowhere")), None, as_json=False, wiring=wiring)
    monkeypatch.setattr(Session, "call", lambda *_: steps())
    with pytest.raises(NoNode):
        commands.watch(session, "64f24a2f")
    half_way = step("TASK_STATE_WORKING", "half way", None)
    answers = {operations.watch: steps(half_way), operations.get: {"id": "64f24a2f"}}
    monkeypatch.setattr(Session, "call", lambda _, operation, *__: answers[operation])
    with pytest.raises(Unreachable, match="the node stopped before the task finished"):
        commands.watch(session, "64f24a2f")
    assert capsys.readouterr().out == "working  half way\n"


def test_failed_download_does_not_prevent_saving_other_files(tmp_path: Path) -> None:
    def download(_task: str, part: dict[str, str]) -> bytes:
        if part["raw"] == "gone":
            raise NotFound("no large part")
        return part["raw"].encode()

    named = (("a", "gone"), ("b", "one"), ("b", "two"), ("mine", "three"), ("c", "four"))
    parts = [{"filename": name, "raw": raw} for name, raw in named]
    task: Any = {**info(), "result": {"artifacts": [{"parts": parts}]}}
    session: Any = SimpleNamespace(node=lambda: SimpleNamespace(download=download))
    (tmp_path / "mine").write_text("mine")
    with pytest.raises(NotFound):
        answers.save_files(session, task, tmp_path)
    saved = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert saved == {"b": "one", "part-3": "two", "mine": "mine", "mine-2": "three", "c": "four"}


def test_unusable_save_directory_is_rejected_before_sending(tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    monkeypatch.setattr("sys.stdin.isatty", lambda: False)
    answers.require_folder(tmp_path / "file/out")  # a script's task is still sent
    for stream in ("stdin", "stdout"):
        monkeypatch.setattr(f"sys.{stream}.isatty", lambda: True)
    answers.require_folder(tmp_path / "new/out")
    with pytest.raises(UsageError, match="is not a directory; nothing was sent"):
        commands.send(None, "self/coder", "go", save=tmp_path / "file/out")


@pytest.mark.parametrize(
    ("if_exists", "saved"),
    [("rename", ["a-2.csv", "link-2", "b"]), ("replace", ["a.csv", "link", "b"]), ("fail", ["b"])],
)
def test_if_exists_chooses_what_is_saved_and_json_reports_it(tmp_path, capsys, if_exists, saved):
    for name in ("a.csv", "target"):
        (tmp_path / name).write_text("old")
    (tmp_path / "link").symlink_to("target")
    parts = [{"filename": name, "raw": "bmV3"} for name in ("a.csv", "link", "b")]
    task = {**info(), "state": "TASK_STATE_COMPLETED", "result": {"artifacts": [{"parts": parts}]}}
    node = SimpleNamespace(download=lambda *_: b"new")
    session = SimpleNamespace(as_json=True, node=lambda: node)
    with pytest.raises(UsageError, match="exists") if if_exists == "fail" else nullcontext():
        follow.print_result(session, task, answers.save_options(tmp_path, if_exists))
    assert json.loads(capsys.readouterr().out)["saved"] == [str(tmp_path / name) for name in saved]
    assert {path.name for path in tmp_path.iterdir() if path.read_text() == "new"} == set(saved)
