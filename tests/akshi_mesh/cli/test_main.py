"""Exit codes, error output, signal handling and startup imports of the command line."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from akshi_mesh.api.error_mapping import as_control_error
from akshi_mesh.api.errors import ALL
from akshi_mesh.cli import init, output, session
from akshi_mesh.presentation import diagnostics
from akshi_mesh.presentation.human import duration, plural
from akshi_mesh.process.home import Home
from akshi_mesh.program.main import explain, main
from identity.errors import Malformed, TrustRefused
from sandbox.errors import JailMissing, UnknownAgent
from sync.errors import DatabaseDamaged, StoreFull, SubmitRefused, UnknownTask
from tests import machines
from tests.sync.storage.old_formats import older

pytestmark = pytest.mark.slow("processes")

PROGRAM = Path(sys.executable).with_name("akshi-node")


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    monkeypatch.setenv("AKSHI_HOME_DIR", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    assert main(["init"]) == 0
    return Home.find(None, os.environ)


@pytest.mark.parametrize(
    ("failure", "code"),
    [
        (Malformed("did", "y", text="x"), 2),
        (TrustRefused("not trusted: did:key:z"), 3),
        (UnknownAgent("a"), 2),
        (JailMissing(why="x"), 3),
        (UnknownTask(b"\0"), 2),
        (SubmitRefused("queue full"), 3),
        (StoreFull("node.db", "full"), 3),
        (DatabaseDamaged("node.db", "x"), 5),
    ],
)
def test_exit_code_depends_on_the_error(failure: Exception, code: int) -> None:
    explained = as_control_error(failure)  # type: ignore[arg-type]
    assert explained.exit_code == code
    assert str(explained) == str(failure)
    assert explained.hint == (failure.hint or "")  # type: ignore[attr-defined]


def test_each_api_error_class_has_unique_http_status() -> None:
    assert len({kind.http_status for kind in ALL}) == len(ALL)


def test_internal_error_is_one_line_with_a_hint(
    home: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def broken(home: Home) -> None:
        raise KeyError("what\nnow")

    monkeypatch.setattr(init, "did_of", broken)
    capsys.readouterr()
    assert main(["whoami"]) == 1
    told_lines = capsys.readouterr().err.splitlines()
    assert told_lines[0].startswith("akshi-node: error: internal error: KeyError: 'what\\nnow' (")
    assert told_lines[1].startswith("akshi-node: hint: ")
    assert len(told_lines) == 2
    assert main(["whoami", "--debug"]) == 1
    assert "Traceback" in capsys.readouterr().err


def test_keyboard_interrupt_gives_exit_code_130(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(home: Home) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(init, "did_of", interrupted)
    assert main(["whoami"]) == 130


@pytest.mark.parametrize(
    ("failures", "code", "words"),
    [
        ([TrustRefused("not trusted: did:key:z")], 3, "error: not trusted: did:key:z"),
        ([DatabaseDamaged("node.db", "x"), TrustRefused("d")], 5, "error: node.db: x"),
        ([TrustRefused("d"), AssertionError("x")], 1, "error: internal error: AssertionError: x"),
        ([TrustRefused("d"), KeyboardInterrupt()], 130, ""),
        ([OSError(28, "No space left on device", "f")], 2, "error: f: no space left on device"),
    ],
)
def test_error_in_a_nursery_is_unwrapped(
    failures: list[BaseException], code: int, words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    group = BaseExceptionGroup("outer", [BaseExceptionGroup("inner", failures)])
    assert explain(group, with_traceback=False) == code
    assert words in capsys.readouterr().err


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_node_exits_cleanly_on_signal(home: Home, number: signal.Signals) -> None:
    """Ctrl-C exits with 130 and SIGTERM with 0. Neither prints a traceback."""
    patient = "from akshi_mesh.process.shutdown_watchdog import ShutdownWatchdog as W\n"
    patient += "W.__init__.__kwdefaults__['grace_s'] = 60"
    command = [*machines.command(patient), "run", "--listen", "off", "--home", str(home.path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        assert child.stdout is not None
        while not child.stdout.readline().startswith(b"ready in "):
            pass
        child.send_signal(number)
        _, err = child.communicate(timeout=30)
    assert child.returncode == (130 if number == signal.SIGINT else 0)
    assert b"Traceback" not in err


@pytest.mark.parametrize("words", ["\x1b[2J", "\ud800", "\u202e"])
def test_error_message_is_escaped(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    output.print_lines(words)
    output.print_table([(words, words)])
    diagnostics.error(words)
    output.print_json({"text": words})
    captured = capsys.readouterr()
    assert words not in captured.out + captured.err


@pytest.mark.parametrize("words", ["trust --help", "whoami"])
def test_closed_stdout_pipe_exits_quietly_with_0(
    home: Home, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    command = [str(PROGRAM), *words.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert child.stderr is not None
        child.stdout.close()
        assert child.stderr.read() == b""
    assert child.returncode == 0


def test_exit_code_is_kept_when_stderr_is_closed(home: Home, monkeypatch) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as closed:
        monkeypatch.setattr(sys, "stderr", closed)
        assert main(["trust", "--no-such-option"]) == 2
        assert explain(ExceptionGroup("", [BrokenPipeError(32, "")]), with_traceback=False) == 0


def test_commands_import_only_what_they_need(home: Home) -> None:
    """`whoami` and `--help` load no wasm, no web server, no scheduler."""
    asks = ("whoami", "trust --help", "stop", "config check", "approvals list")
    asks += ("spend --help", "secrets --help", "audit reconcile --with bob")
    program = (
        "import sys; from akshi_mesh.program.main import main\n"
        "heavy = 'wasmtime starlette ssl http.client httpx httpx2 httpcore mcp anyio trio '\n"
        "heavy += 'asyncio structlog rich numpy keyring sqlite_vec'\n"
        f"for typed in {asks}:\n"
        "    main(typed.split())\n"
        "    loaded = [name for name in heavy.split() if name in sys.modules]\n"
        "    assert not loaded, (typed, loaded)\n"
    )
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, check=False)
    assert ran.returncode == 0, ran.stderr.decode()


@pytest.fixture
def hanging_process(home: Home) -> Iterator[subprocess.Popen[bytes]]:
    """Yield a process that holds the home's lock and socket but never responds, like a
    hung node.
    """
    program = (
        "import signal, socket, sys, time\n"
        "from pathlib import Path; from akshi_mesh.process.home import Home\n"
        "signal.signal(signal.SIGTERM, signal.SIG_IGN)\n"
        "home = Home(Path(sys.argv[1]), Path(sys.argv[2]))\n"
        "with home.lock('node'):\n"
        "    ear = socket.socket(socket.AF_UNIX); ear.bind(str(home.socket_path)); ear.listen()\n"
        "    print('deaf', flush=True)\n"
        "    while True: time.sleep(60)\n"
    )
    arguments = [sys.executable, "-c", program, str(home.path), str(home.runtime_dir)]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"deaf\n"
        yield child
        child.kill()


def test_stop_kills_hung_node(
    hanging_process: subprocess.Popen[bytes], capsys: pytest.CaptureFixture[str]
) -> None:
    """The node gets one second to respond before it is killed."""
    assert main(["stop", "--json"]) == 0
    assert hanging_process.wait(20) == -signal.SIGKILL
    told_lines = capsys.readouterr().out.splitlines()
    assert json.loads(told_lines[-1]) == {"stopped": True, "killed": True, "note": ""}


def test_a_command_waits_for_a_node_that_is_starting(
    home: Home, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The command reports that it is waiting, and does not suggest stopping the node."""
    monkeypatch.setattr(session, "HOLDER_TIMEOUT_S", 0.0)
    monkeypatch.setattr(session, "START_S", 0.2)
    with home.lock("node"):
        assert main(["status"]) == 4
    told = capsys.readouterr().err
    assert told.count(f"the node (process {os.getpid()}) is starting: waiting for it") == 1
    assert "stop" not in told


def test_an_interrupt_while_the_program_loads_prints_nothing(tmp_path: Path) -> None:
    (tmp_path / "click.py").write_text("raise KeyboardInterrupt")
    program = "import sys; sys.path.insert(0, sys.argv[1]); import akshi_mesh.program.main"
    ran = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path)], capture_output=True, check=False
    )
    assert (ran.returncode, ran.stdout, ran.stderr) == (130, b"", b"")


def test_stale_socket_counts_as_no_running_node(home: Home) -> None:
    stale = socket.socket(socket.AF_UNIX)
    stale.bind(str(home.socket_path))
    stale.close()
    assert main(["status"]) == 4
    assert main(["stop"]) == 0


def test_command_that_migrates_database_reports_backup_path(
    home: Home, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["trust", "list"]) == 0
    older(home.database_path)
    capsys.readouterr()
    assert main(["spend", "kill"]) == 0
    copy = home.path / "node.db.format-0"
    assert copy.exists()
    assert f"note: the database of an older release was converted; the old file is {copy}" in (
        capsys.readouterr().err
    )
    assert main(["spend", "kill"]) == 0
    assert "older release" not in capsys.readouterr().err


def test_plurals_and_durations_are_formatted_for_display() -> None:
    assert [plural(count, "entry") for count in (0, 1, 2)] == ["0 entries", "1 entry", "2 entries"]
    spans = [duration(seconds) for seconds in (0.05, 61, 3_661, 90_000)]
    assert spans == ["0.05 s", "1 min 1 s", "1 h 1 min", "1 d 1 h"]


def test_tab_completes_commands_of_features(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["completion", "bash"]) == 0
    assert "_AKSHI_NODE_COMPLETE=bash_complete" in capsys.readouterr().out
    monkeypatch.setenv("_AKSHI_NODE_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", "akshi-node trust re")
    monkeypatch.setenv("COMP_CWORD", "2")
    with pytest.raises(SystemExit):
        main([])
    assert capsys.readouterr().out.split() == ["plain,remove", "plain,revoked"]
