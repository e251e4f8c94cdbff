"""`stop` and `logs`, for nodes that are stopped or had to be killed."""

import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.client import Client
from akshi_mesh.commands.node import commands
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main


def test_node_stops_although_the_store_cannot_be_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    home = Home(tmp_path / "home")
    home.create()
    home.database_path.write_bytes(b"no database" * 1_000)
    commands._hold_interrupted_tasks(home)
    assert "continue at the next start" in capsys.readouterr().err


def test_stop_distinguishes_slow_node_from_unresponsive_one(tmp_path, capsys, monkeypatch):
    home, signals = Home(tmp_path / "home"), []
    home.create()
    monkeypatch.setattr(commands, "STOP_END_S", 0)
    monkeypatch.setattr(commands, "_busy", lambda _: None if signals else "the node")
    monkeypatch.setattr(commands, "_is_command", lambda _: False)
    monkeypatch.setattr(commands, "_end", lambda _, number: signals.append(number) or True)
    monkeypatch.setattr(Client, "at", lambda _: SimpleNamespace(call=lambda _: {"note": "ends"}))
    assert main(["stop", "--home", str(home.path)]) == 0
    assert signals == [signal.SIGKILL]
    assert capsys.readouterr().out.startswith("the node responded, but was killed")


def test_logs_follow_continues_across_rotation(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    home = Home(tmp_path / "home")
    home.create()
    argv = ["logs", "--home", str(home.path)]
    assert main(argv) == 3  # there is no log yet
    home.log_path.write_text("".join(f"line {number}\n" for number in range(1_000)))
    assert main(argv) == 0
    assert capsys.readouterr().out.splitlines() == [
        f"line {number}" for number in range(800, 1_000)
    ]

    def write(text: str) -> None:
        with home.log_path.open("a") as file:
            file.write(text)

    def rotate() -> None:
        write("lf\nlast\n")
        home.log_path.rename(home.path / "node.log.1")
        write("first of the next\n")

    steps = iter([lambda: write("ha"), rotate, lambda: write("more\n")])

    def sleep(_: float) -> None:
        step = next(steps, None)
        if step is None:
            raise KeyboardInterrupt
        step()

    monkeypatch.setattr(commands.time, "sleep", sleep)
    assert main([*argv, "--follow"]) == 130
    told = capsys.readouterr().out.splitlines()
    assert told[200:] == ["half", "last", "first of the next", "more"]
