"""The first release's names and settings still work, and are loaded only when used."""

import subprocess
import sys
from pathlib import Path

import pytest

from akshi_mesh.config.load import read_config
from tests.releases.first_release_program import PROGRAM
from tests.releases.surface import AnyFiles

pytestmark = pytest.mark.slow("processes")


def python(program):
    return subprocess.check_output([sys.executable, "-I", "-c", program], text=True)


def test_program_using_first_release_names_runs():
    python(PROGRAM)


def test_a_node_loads_no_aliases_of_identity_or_sync():
    found = python("import sys, akshi_mesh.node; print(*sys.modules)").split()
    assert {"identity.keys", "sync.engine"} <= set(found)
    assert not {"identity.aliases", "sync.aliases"} & set(found)


def test_agent_test_helper_accepts_world_argument():
    python(f"""
import sys
sys.path.append({str(Path(__file__).parents[2] / "sandbox/sdk/python")!r})
import akshi_testing
akshi_testing.install()
import akshi
assert akshi_testing.ask(world=akshi.agent(lambda task: task.text * 2), text="a") == "aa"
""")


AGENT = '[[agents]]\nname = "a"\nwasm_path = "a.wasm"\n'


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ('[dashboard]\ntoken = "s3cret"', 2),
        ('[dashboard]\nport = 3000\ncors_origins = ["*"]', 3),
        ('[telemetry]\notel_endpoint = "localhost:4317"', 2),
        (AGENT + '[agents.route_profile]\nprofile = "eco"', 5),
        (AGENT + "[agents.route_profile]\ncost_weight = 0.5", 5),
    ],
)
def test_obsolete_setting_gives_note_with_line_number(text, line):
    config = read_config(text, file="runtime.toml", files=AnyFiles())
    (note,) = config.notes
    assert note.line == line
    assert "has no effect" in str(note)
    assert "s3cret" not in str(note)
    assert config.telemetry.otel_endpoint is None


def test_modules_that_moved_after_0_7_import_by_their_old_paths():
    python("""
from akshi_mesh.features.memory.notes import attachments, folder, names, planning, service
from testnet.everyday import command, judge, requests, route_copy, trial
""")
