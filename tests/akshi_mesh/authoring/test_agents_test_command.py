"""`agents test` runs the user's pytest suite with the agent in the real runtime."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sandbox.runtimes.native_world import needs_jail
from tests.sources import ROOT

pytestmark = pytest.mark.slow("extended")

CLERK = """\
import sys
import akshi

def answer(task):
    print("reading", task.text)
    akshi.journal.append("seen", task.text)
    return f"{task.text} on {sys.platform}"
"""
TEST = """\
import akshi_testing
import pytest

def test_it_answers():
    host = akshi_testing.host({"journal.append": lambda tag, text: '{"id": "1"}'})
    assert akshi_testing.ask("clerk.py", "milk") == "milk on PLATFORM"
    assert ("journal.append", ("seen", "milk")) in host.calls

def test_what_no_handler_answers_is_refused():
    akshi_testing.host()
    with pytest.raises(akshi_testing.Failed, match="capability-denied"):
        akshi_testing.ask("clerk.py", "milk")
"""


def run(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-I", "-m", "akshi_mesh", "agents", "test", str(folder), *options]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)


def test_agents_test_uses_wasm_runtime_unless_plain(tmp_path: Path) -> None:
    (tmp_path / "clerk.py").write_text(CLERK)
    (tmp_path / "test_clerk.py").write_text(TEST.replace("PLATFORM", "wasi"))
    done = run(tmp_path)
    assert "2 passed" in done.stdout, done
    assert done.returncode == 0
    plain = run(tmp_path, "--plain", "--only", "it_answers")
    assert "1 failed" in plain.stdout, plain
    assert f"milk on {sys.platform}" in plain.stdout
    assert plain.returncode == 5


def test_jailed_agent_replays_its_clock_after_a_decision(tmp_path: Path) -> None:
    (tmp_path / "orders.py").write_text(
        "import time, uuid, akshi\n"
        "def answer(task):\n"
        "    return akshi.approval(f'{time.time()} {uuid.uuid4()}').by[0]\n"
    )
    (tmp_path / "test_orders.py").write_text(
        "import akshi_testing\n"
        "def test_it_is_approved():\n"
        "    host = akshi_testing.host(approves=True)\n"
        "    assert akshi_testing.ask('orders.py') == 'did:key:zTest'\n"
        "    assert len(host.decisions) == 1\n"
    )
    done = run(tmp_path)
    assert "1 passed" in done.stdout, done


def test_jailed_agent_uses_the_mock_database_and_journals(tmp_path: Path) -> None:
    project = shutil.copytree(ROOT / "examples/field_stations", tmp_path / "project")
    done = run(project)
    assert "2 passed" in done.stdout, done


def test_agents_test_escapes_control_characters_in_agent_output(tmp_path: Path) -> None:
    said = "import sys\n\ndef answer(task):\n    print('\\x1b]0;printed')\n"
    (tmp_path / "clerk.py").write_text(f"{said}    raise ValueError('\\x1b]0;raised')\n")
    test = "import akshi_testing\n\ndef test_it():\n    akshi_testing.ask('clerk.py', 'hi')\n"
    (tmp_path / "test_clerk.py").write_text(test)
    done = run(tmp_path)
    assert "\x1b" not in done.stdout
    assert "\\x1b]0;printed" in done.stdout


def test_tests_can_import_the_projects_src_package(tmp_path: Path) -> None:
    (tmp_path / "src/shop").mkdir(parents=True)
    (tmp_path / "src/shop/__init__.py").write_text("PRICE = 3\n")
    test = "import akshi_testing, shop\ndef test_price():\n    assert shop.PRICE == 3\n"
    (tmp_path / "test_shop.py").write_text(test)
    done = run(tmp_path, "--plain")
    assert done.returncode == 0, done.stdout + done.stderr


ORDERS = """
import uuid, akshi

def reserve(item):
    key = str(uuid.uuid4())
    akshi.http.fetch("https://a.example/", method="POST", body=key)
    akshi.journal.append(item, key)
    return key

def answer(task):
    key = akshi.step(reserve, task.text)
    akshi.approval(key)
    return f"{key} {len(akshi.journal.read()[0])}"
"""
ORDERS_TEST = """
import akshi_testing

def test_each_order_is_reserved_once():
    posts = []
    response = '{"status": 200, "headers": {}, "url": "", "body": ""}'
    handlers = {"http-fetch.fetch": lambda request: posts.append(request) or response}
    akshi_testing.host(handlers, journal=True, approves=True)
    for count in (1, 2):
        key, entries = akshi_testing.ask("orders.py", "tea").split()
        assert len(posts) == int(entries) == count
        assert key in posts[-1]
"""


@pytest.mark.parametrize("tier", ["1", pytest.param("2", marks=needs_jail)])
def test_jailed_step_runs_once_across_a_decision(tmp_path: Path, tier: str) -> None:
    (tmp_path / "orders.py").write_text(ORDERS)
    (tmp_path / "test_orders.py").write_text(ORDERS_TEST)
    done = run(tmp_path, "--tier", tier, "--home", str(tmp_path / "home"))
    assert "1 passed" in done.stdout, done.stdout + done.stderr
