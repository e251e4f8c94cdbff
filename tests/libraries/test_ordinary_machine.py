"""The newest joblib, psutil and DuckDB give the same results in the jail as outside it."""

import json
import shutil
from pathlib import Path

import pytest

from tests.attacks.jail_helpers import BASE_PYTHON
from tests.installs import UV

pytestmark = pytest.mark.slow("libraries")

FOLDER = "ordinary"
SEND = "akshi-node task send self/ordinary {} --timeout 5m --home ~/ordinary-node"


@pytest.fixture(scope="module")
def node(user):
    (folder := user.home / FOLDER).mkdir()
    shutil.copy(Path(__file__).with_name("ordinary_workloads.py"), folder / "ordinary.py")
    (folder / "requirements.txt").write_text("scikit-learn\npsutil\nduckdb\n")
    shutil.copy(UV, folder / "uv")  # the user may be unable to read the original
    user.run("akshi-node init --home ~/ordinary-node", FOLDER)
    user.run("akshi-node agents add ordinary.py --tier 2 --home ~/ordinary-node", FOLDER)
    user.run("akshi-node run --detach --listen off --home ~/ordinary-node", FOLDER)
    yield
    user.run("akshi-node stop --home ~/ordinary-node", FOLDER)


@pytest.mark.parametrize("work", ["sklearn", "failing_job", "duckdb"])
def test_result_is_that_of_uv_run(user, node, work):
    uv_run = f"TMPDIR=$HOME ./uv run -q -p {BASE_PYTHON} --with-requirements requirements.txt"
    script = f"import json, ordinary; print(json.dumps(ordinary.with_{work}()))"
    expected = json.loads(user.run(f"{uv_run} python -c '{script}'", FOLDER))
    assert all(expected)
    assert json.loads(user.run(SEND.format(work), FOLDER)) == expected


def test_libraries_see_the_agents_memory(user, node):
    total_mb, duckdb_limit = json.loads(user.run(SEND.format("memory"), FOLDER))
    assert total_mb == 2_048
    assert 1 <= float(duckdb_limit.removesuffix(" GiB")) < 2


def test_spill_into_the_working_folder_names_the_remedy(user, node):
    done = user.attempt(SEND.format("default_spill"), FOLDER)
    assert "SET temp_directory = '/tmp'" in done.stdout + done.stderr
