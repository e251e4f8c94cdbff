"""An agent's wheels, models and commands, on a real node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.attacks.jail_helpers import IS_ROOT
from tests.environments import publish, real_wheels, use_wheels
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

# The real library is in tests/libraries. This one has its module, argument and variables.
HUB = {
    "huggingface_hub/__init__.py": "from huggingface_hub.file_download import read",
    "huggingface_hub/file_download.py": """\
import os
def read(repo_id):
    assert os.environ["HF_HUB_OFFLINE"] == "1"
    return open(f"{os.environ['HF_HUB_CACHE']}/{repo_id}").read()
""",
}
LOADS_MODEL = """\
import huggingface_hub
try:
    WEIGHTS = huggingface_hub.read("maker/model")
except KeyError as failure:
    raise OSError("could not connect") from failure
def answer(task):
    return WEIGHTS
"""
RUNS_COMMANDS = """\
import subprocess
def answer(task):
    return subprocess.check_output("./script", text=True).strip()
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as folder:
        node = world.node(folder, "node")
        with world.running(node):
            yield node


@pytest.fixture(autouse=True)
def index(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return use_wheels(monkeypatch, tmp_path / "index")


def test_missing_model_names_the_download_that_supplies_it(node, index, tmp_path):
    publish(index, "hub", files=HUB)
    (tmp_path / "requirements.txt").write_text("hub")
    (tmp_path / "my model.py").write_text(LOADS_MODEL)
    add = ("agents", "add", "my model.py", "--name", "model", "--tier", "2")
    command = "HF_HUB_DISABLE_SYMLINKS=1 hf download maker/model --cache-dir 'my model.tier2.hf'"
    assert command in node.type(*add).err
    (tmp_path / "my model.tier2.hf/maker").mkdir(parents=True)
    (tmp_path / "my model.tier2.hf/maker/model").write_text("weights")
    node.must(*add)
    assert node.ask("self/model", "hi")["text"] == "weights"


def test_script_runs_the_command_of_an_own_wheel_which_cannot_be_packed(node, tmp_path):
    (wheels := tmp_path / "tools/agent.tier2.wheels").mkdir(parents=True)
    entry = {"tool-1.0.dist-info/entry_points.txt": "[console_scripts]\ntool = tool:main\n"}
    publish(wheels, "tool", code="def main(): print('from the tool')", files=entry)
    (tmp_path / "tools/requirements.txt").write_text("tool @ git+https://example.invalid/tool")
    (tmp_path / "tools/agent.py").write_text(RUNS_COMMANDS)
    (tmp_path / "tools/script").write_text("#!/bin/sh\ntool")
    node.must("agents", "add", "tools", "--tier", "2")
    assert node.ask("self/tools", "hi")["text"] == "from the tool"
    refusal = node.type("agents", "pack", "tools")
    assert refusal.code != 0
    assert "a package cannot hold wheels" in refusal.err


@pytest.mark.skipif(not IS_ROOT, reason="only root can mount a disk")
def test_libraries_on_a_noexec_disk_get_a_hint(tmp_path, monkeypatch):
    use_wheels(monkeypatch, tmp_path / "index", real_wheels())
    (tmp_path / "requirements.txt").write_text("pydantic-core")
    (tmp_path / "native.py").write_text("import pydantic_core\ndef answer(task): return 'hi'")
    with world.directory() as folder:
        (disk := folder / "disk").mkdir()
        script = f"""
            mount -t tmpfs -o noexec tmpfs {disk}
            export AKSHI_HOME_DIR={disk}/home
            akshi-node init
            ! akshi-node agents add native.py --tier 2
            mv {disk}/.home-environments {folder}/moved
            ln -s {folder}/moved {disk}/.home-environments
            akshi-node agents add native.py --tier 2
        """
        done = subprocess.run(
            ["unshare", "--mount", "sh", "-ec", script],
            env=os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
            capture_output=True,
            text=True,
            check=False,
        )
    assert "mounted noexec" in done.stderr
    assert done.returncode == 0, done.stderr
