"""A jail follows the links on the way to its interpreter, as pyenv and uv make them."""

import json
import site
import subprocess
import sysconfig
from pathlib import Path

import pytest
import trio

from sandbox.jail.policy import JailPolicy
from sandbox.runtimes.native.program import files_of, running
from tests.attacks.jail_helpers import BASE_PYTHON
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [needs_jail, pytest.mark.slow("processes")]

PREFIX = Path(BASE_PYTHON).parents[1]
NAME = Path(BASE_PYTHON).name
# The links, and the name by which the environment is made.
LAYOUTS = {
    "folder": ({"versions/3": PREFIX}, "versions/3/bin/python3"),
    "chain": (
        {"disk/versions/3.x": PREFIX, "disk/versions/3": "3.x", "pyenv": "disk"},
        "pyenv/versions/3/bin/python3",
    ),
    "shim": (
        {"uv/3": PREFIX, "local/bin/python3": f"../../uv/3/bin/{NAME}"},
        "local/bin/python3",
    ),
}
CLAUDE = """
[[router.routes]]
name = "claude"
provider = "anthropic"
model = "claude-sonnet-4-5"
base_url = "http://127.0.0.1:9"  # never dialed
"""


def environment_through(layout: str, folder: Path) -> str:
    """Make a virtual environment from a linked Python, and return its interpreter."""
    links, python = LAYOUTS[layout]
    for name, target in links.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).symlink_to(target)
    subprocess.run([folder / python, "-m", "venv", "--without-pip", folder / "env"], check=True)
    return str(folder / "env/bin/python")


def install_through_link(folder: Path) -> tuple[str, Path]:
    """Return the interpreter and the site-packages of such an environment with our packages."""
    python = environment_through("folder", folder)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(folder / "env")}))
    ours = "; ".join(f"site.addsitedir({path!r})" for path in site.getsitepackages())
    (packages / "ours.pth").write_text(f"import site; {ours}\n")
    return python, packages


async def printed(policy: JailPolicy) -> bytes:
    async with running(policy, "full") as program:
        return b"".join([piece async for piece in program.stdout])


@pytest.mark.parametrize("layout", LAYOUTS)
async def test_linked_interpreter_is_the_same_in_the_jail_as_outside(layout, tmp_path):
    python = environment_through(layout, tmp_path)
    argv = (python, "-c", "import sys, decimal; print(sys.prefix, sys.path, decimal.__file__)")
    outside = await trio.run_process(argv, env={}, capture_stdout=True)
    assert await printed(JailPolicy(argv=argv, run=files_of(python))) == outside.stdout


async def test_linked_folder_shows_only_what_is_granted(tmp_path):
    (tmp_path / "real").mkdir()
    for name in ("real/granted", "real/private", "beside"):
        (tmp_path / name).touch()
    (tmp_path / "link").symlink_to("real")
    policy = JailPolicy(
        argv=(
            "/bin/ls",
            "-d",
            *(f"{tmp_path}/{name}" for name in ("link/granted", "link/private", "beside")),
        ),
        read=(f"{tmp_path}/link/granted",),
    )
    assert await printed(policy) == f"{tmp_path}/link/granted\n".encode()


def helper_findings(python: str, config: str) -> list[dict]:
    with world.directory() as directory:
        home = world.node(directory, "n", config).home
        argv = [python, "-m", "akshi_mesh", "--home", home, "--json", "doctor"]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
    return [
        found for found in json.loads(done.stdout)["findings"] if found["what"] == "model helper"
    ]


def test_doctor_starts_the_helper_of_a_node_that_was_installed_through_a_link(tmp_path):
    python, _ = install_through_link(tmp_path)
    (found,) = helper_findings(python, CLAUDE)
    assert (found["ok"], found["why"]) == (True, "started in its jail")


def test_doctor_fails_if_the_helper_does_not_start(tmp_path):
    python, packages = install_through_link(tmp_path)
    (packages / "broken.pth").write_text("import sys; sys.modules['anthropic'] = None\n")
    (found,) = helper_findings(python, CLAUDE)
    assert not found["ok"]
    assert "did not start" in found["why"]
