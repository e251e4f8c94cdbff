"""The clinics' guide works as written, and its weights equal a fit on the pooled data."""

import json
import re
import shutil
import subprocess
import sys
import time
from functools import partial

import pytest

from tests import installs
from tests.testnet.pair import reserved_port

pytestmark = pytest.mark.slow("libraries")

GUIDE = (installs.ROOT / "examples/clinics/README.md").read_text()
CONNECT, DEPLOY, REVIEW, MOUNT, ASK, STOP = re.findall(r"```sh\n(.*?)```", GUIDE, re.S)
CLINICS = ("north", "south", "west")
OTHER_PYTHON = "3.15" if sys.version_info < (3, 15) else "3.14"
SOUTH_OFF_IN_ROUND_3 = """
import itertools, runpy, subprocess
from akshi_mesh.client import Client

rounds = itertools.count(1)
request_all = Client.request_all

def with_outage(*arguments, **options):
    if command := {3: "stop", 4: "run --detach"}.get(next(rounds)):
        subprocess.run(f"akshi-node {command} --home south", shell=True, check=True)
    return request_all(*arguments, **options)

Client.request_all = with_outage
runpy.run_path("coordinator.py")
"""
POOLED = """
import pandas as pd
from generate import tables
from sklearn.linear_model import LogisticRegression

table = pd.concat(tables.values())
outcome = table.pop("readmitted")
model = LogisticRegression(C=float("inf"), tol=1e-10, max_iter=10_000).fit(table, outcome)
print("weights:", *model.intercept_, *model.coef_[0])
"""


def weights_in(printed):
    return [float(word) for word in printed.partition("weights:")[2].split()]


@pytest.fixture
def run(user):
    installs.install(user.installed, "pandas", "pyarrow", "scikit-learn")
    shutil.copytree(installs.ROOT / "examples/clinics", user.home / "clinics")
    yield partial(user.run, folder="clinics")
    user.run(STOP, "clinics")


def node_on_other_python(user):
    base = user.home.with_name("python")
    create = ["micromamba", "create", "-y", "-q", "-p", base, "-c", "conda-forge"]
    subprocess.run([*create, f"python={OTHER_PYTHON}"], check=True)
    return user.install("other", base / "bin/python") / "bin/akshi-node"


def approve_everywhere(run):
    approved = []
    while "done" not in (status := run("akshi-node deploy status stats --home coordinator")):
        assert not re.search("refused|failed|stopped", status), status
        for clinic in CLINICS:
            for line in run(f"akshi-node approvals list --json --home {clinic}").splitlines():
                shown = run(REVIEW.replace("north", clinic).replace("ID", json.loads(line)["id"]))
                assert "pd.read_parquet(path)" in shown
                approved.append(clinic)
        time.sleep(2)
    assert sorted(approved) == sorted(CLINICS)


@pytest.mark.timeout(1_800)
def test_weights_match_the_pooled_fit_on_two_pythons_with_a_clinic_off(user, run):
    with reserved_port() as port:
        run(CONNECT.replace("4860", str(port.getsockname()[1])))
    run(f"akshi-node stop --home west; {node_on_other_python(user)} run --detach --home west")
    run(DEPLOY)
    approve_everywhere(run)
    run(MOUNT)
    libraries = user.home.glob("clinics/.*-environments/libraries/*/lib/python*")
    assert len({folder.name for folder in libraries}) == 2

    assert re.search(r'# prints "(.+)"', ASK)[1] in run(ASK)
    printed = run(f"python - <<'END'{SOUTH_OFF_IN_ROUND_3}END")
    assert re.findall(r"round \d+ is without \w+", printed) == ["round 3 is without south"]
    pooled = weights_in(run(f"python - <<'END'{POOLED}END"))
    print(printed, pooled)
    assert len(pooled) == 4
    assert weights_in(printed) == pytest.approx(pooled, abs=0.001)


@pytest.mark.parametrize("name", ["stats.py", "coordinator.py"])
def test_example_stays_short(name):
    assert len((installs.ROOT / "examples/clinics" / name).read_text().splitlines()) <= 40
