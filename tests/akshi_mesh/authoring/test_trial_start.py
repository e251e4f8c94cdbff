"""`agents add` test-runs an agent, and refuses it if it cannot start."""

import tomllib
from functools import partial
from pathlib import Path

import pytest

from akshi_mesh.authoring import trial
from akshi_mesh.program.main import main
from tests.akshi_mesh.features.agents.project_files import write
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("extended")

SERVER = """\
from http.server import BaseHTTPRequestHandler, HTTPServer

class Card(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(%d)
        self.end_headers()

if __name__ == "__main__":
    HTTPServer(("127.0.0.1", 9000 + 123), Card).serve_forever()
"""
TIER_2 = ("--tier", "2")


@pytest.fixture
def add(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch):
    """Add a directory with this agent.py. Return its runtime.toml sections and the output."""
    for limit in ("LAST_S", "CARD_S"):  # every program here exits or responds promptly
        monkeypatch.setattr(trial, limit, trial.START_S)
    home = tmp_path / "home"
    assert main(["init", "--home", str(home)]) == 0
    (home / "runtime.toml").write_text('agents = [{name = "old", source = "old.py"}]\n')

    def run(text: str, *options: str):
        folder = write(tmp_path / "clerk", {"agent.py": text})
        code = main(["agents", "add", str(folder), *options, "--home", str(home)])
        added = tomllib.loads((home / "runtime.toml").read_text())["agents"][1:]
        assert code == (0 if added else 2)
        return added, capsys.readouterr().err

    return run


@needs_jail
@pytest.mark.parametrize(
    ("text", "options", "why"),
    [
        ("import absent\ndef answer(task): 1", (), "No module named 'absent'"),
        ("class Agent: pass", (), "no function answer"),
        ("import absent\ninput()", TIER_2, "No module named 'absent'; list that library"),
        ("input()\nimport absent", TIER_2, "No module named 'absent'"),
        (SERVER % 200, (*TIER_2, "--a2a-port", "8000"), "listens on port 9123, not 8000"),
        (SERVER % 404, TIER_2, "listens on port 9123, but has no A2A card"),
        ("pass", (*TIER_2, "--a2a-port", "8000"), "exited without listening on port 8000"),
    ],
    ids=["import", "answer", "native import", "late import", "other port", "no card", "no server"],
)
def test_an_agent_that_cannot_start_is_not_added(add, text, options, why, monkeypatch) -> None:
    if "no A2A card" in why:
        monkeypatch.setattr(trial, "CARD_S", 0.2)
    added, said = add(text, *options)
    assert not added
    assert why in said


@needs_jail
@pytest.mark.parametrize("options", [(), TIER_2], ids=["tier 1", "tier 2"])
def test_an_agent_that_is_declared_wrongly_is_not_added(add, options) -> None:
    added, said = add("import akshi\n@akshi.agent\ndef answer(task): return 'hi'", *options)
    assert not added
    assert "remove `@akshi.agent`" in said


@needs_jail
def test_trial_run_detects_a2a_server_port(add) -> None:
    (added,), said = add(SERVER % 200, *TIER_2)
    assert added["a2a_port"] == 9123
    assert added["hide_thoughts"]
    assert "detected an A2A server" in said


@needs_jail
@pytest.mark.parametrize(
    "text",
    [
        "import sys\nsys.exit(1 if sys.stdin.read() else 2)",
        "from akshi_agent import serve\nserve(print)",
        "import urllib.request as web\nweb.urlopen('http://akshi.internal/v1/models')",
    ],
    ids=["stdin", "serve", "request"],
)
def test_program_that_waits_for_input_or_permission_is_added(add, text: str) -> None:
    (added,), _ = add(text, *TIER_2)
    assert "a2a_port" not in added


def test_add_warns_of_missing_model_and_capability(add) -> None:
    text = "import akshi\nanswer = akshi.Assistant('', memory='chat').run"
    added, said = add(text, "--cap", "inference")
    assert added
    assert "models add" in said
    assert "uses journal, which was not granted" in said


CONNECTS = "import socket\nsocket.create_connection(('127.0.0.1', 8080))\ninput()"
WITH_WEB = (*TIER_2, "--cap", "http_fetch")


@needs_jail
@pytest.mark.parametrize(
    ("text", "options", "is_added"),
    [
        (CONNECTS, TIER_2, True),
        ("raise SystemExit('the shop is closed')", WITH_WEB, True),
        ("raise SystemExit('the shop is closed')", TIER_2, False),
        ("def (", WITH_WEB, False),
    ],
    ids=["refused", "own words", "no network wanted", "syntax"],
)
def test_possible_network_failure_makes_trial_inconclusive(add, text, options, is_added):
    added, said = add(text, *options)
    assert (bool(added), "was inconclusive" in said) == (is_added, is_added)


@needs_jail
@pytest.mark.parametrize(
    ("arguments", "options", "overlaps"),
    [
        ("str", (), True),
        ("str", ("--no-trial",), True),
        ("str, overlap=False", (), False),
    ],
)
def test_add_notes_when_tasks_will_run_concurrently(add, arguments, options, overlaps):
    _, said = add(f"from akshi_agent import serve\nserve({arguments})", *TIER_2, *options)
    assert said.count("tasks run concurrently") == overlaps


@needs_jail
def test_copied_env_settings_reach_the_test_run_and_the_configuration(add, tmp_path):
    write(tmp_path / "clerk", {".env": "DRY_RUN=true\nMY_TOKEN=abc\n"})
    program = "import os\nif 'DRY_RUN' not in os.environ or open('.env').read(): import absent"
    added, printed = add(program, *TIER_2)
    assert not added
    assert "--copy-env" in printed
    assert "only applies to a native" in add(program, "--tier", "1", "--copy-env", ".env")[1]
    (agent,), _ = add(program, *TIER_2, "--copy-env", ".env")
    assert agent["environment"] == {"DRY_RUN": "true"}


def test_a_sandboxed_python_agent_is_added_with_a_note_about_its_env_file(add, tmp_path):
    program = "import akshi\ndef answer(task): return 'hi'"
    write(tmp_path / "clerk", {".env": "DRY_RUN=true\n", "agent.py": program})
    added, printed = add(program, "--tier", "1", "--no-trial")
    assert added
    assert "the settings in .env will not apply" in printed


@needs_jail
def test_agent_is_refused_if_the_launcher_of_its_trial_is_killed(add, monkeypatch):
    killed = ("/bin/sh", "-c", "kill -9 $$")
    monkeypatch.setattr(trial, "running", partial(trial.running, command=killed))
    added, printed = add("print(input())", *TIER_2)
    assert not added
    assert "the jail launcher ended with exit code 137" in printed
