"""The newest versions of popular libraries work with the limits that `agents add` writes."""

import json
import re
import shutil
from pathlib import Path

import pytest

from bench.real_work import model_server
from tests.installs import ROOT

pytestmark = pytest.mark.slow("libraries")

RESULTS = {
    "pydantic": [100_000, 1, "count"],
    "numpy": sum(range(1_500)),
    "pandas": [2 * 86_400] * 2,
    "pyarrow": 1_999_500,
    "polars": [1_000_000] * 2,
    "sklearn": [True, True],
    "scipy": [50, [1, 1], 2],
    "pillow": [300, 200],
    "matplotlib": [480, 640, 4],
    "lxml": 600_000,
    "openai": "word word word ",
}


@pytest.fixture(scope="module")
def node(user):
    """Run one agent with all the libraries, which therefore share the limits of one process."""
    shutil.copy(Path(__file__).with_name("workloads.py"), user.home)
    requirements = "\n".join(RESULTS).replace("sklearn", "scikit-learn")
    (user.home / "requirements.txt").write_text(requirements)
    with model_server() as url:
        user.run("akshi-node init")
        with (user.home / ".local/share/akshi/runtime.toml").open("a") as config:
            config.write('[[router.routes]]\nname = "mock"\nprovider = "openai"\nmodel = "mock"\n')
            config.write(f'base_url = "{url}"\n')
        user.run("akshi-node agents add workloads.py --tier 2 --cap inference")
        user.run("akshi-node run --detach --listen off")
        yield
        user.run("akshi-node stop")


@pytest.mark.parametrize("library", RESULTS)
def test_library_does_real_work(user, node, library):
    printed = user.run(f"akshi-node task send self/workloads {library} --timeout 5m")
    assert json.loads(printed) == {"result": RESULTS[library]}


def test_embeddings_example_runs_as_its_readme_says(user):
    example = shutil.copytree(ROOT / "examples/embeddings", user.home / "embeddings")
    assert len((example / "embed/agent.py").read_text().splitlines()) <= 30
    script = "".join(re.findall(r"```sh\n(.*?)```", (example / "README.md").read_text(), re.S))
    printed = user.run(f"trap 'akshi-node stop --home node' ERR\n{script}", "embeddings")
    assert re.search(r'# prints "(.+)"', script)[1] in printed.splitlines()
