"""An ordinary user installs the last commit without its lock, and follows the first two pages."""

import re
import shutil
import subprocess
from contextlib import ExitStack

import pytest

from tests import installs, readme
from tests.howto import tutorial
from tests.howto.workbench import Workbench, ports_for
from tests.libraries.users import IDENTITY, User, public_folder

# Each user installs the node and compiles the Python runtime.
pytestmark = [pytest.mark.slow("libraries"), pytest.mark.timeout(1_800)]

# The node and the client. Neither is installed from a working tree.
SOURCES = {
    "wheel": ("~/dist/akshi_mesh-*.whl", "~/dist/akshi_mesh_client-*.whl"),
    "git URL": ("git+file://$HOME/clone", "git+file://$HOME/clone#subdirectory=akshi_mesh/client"),
}


class UsersWorkbench(Workbench):
    def __init__(self, user, ports):
        super().__init__(tutorial.PAGE, user.home / "repairs", ports)
        self._user = user

    def _ran(self, typed):
        done = self._user.attempt(f"exec 2>&1; source .venv/bin/activate; {typed}", "repairs")
        return done.returncode, done.stdout


@pytest.fixture(scope="module", params=SOURCES)
def newcomer(request):
    """Yield a user who has installed the node, and done the tutorial's "Before you start"."""
    node, client = SOURCES[request.param]
    with public_folder() as folder:
        user = User(folder)
        clone = ["git", "clone", "-q", "--no-hardlinks", installs.ROOT, user.home / "clone"]
        subprocess.run(clone, check=True)
        shutil.copy(installs.UV, user.home)
        if request.param == "wheel":
            for project in ("clone", "clone/akshi_mesh/client"):
                user.run(f"./uv build --wheel -o dist {project}")
        user.run(f"./uv tool install --compile-bytecode {node}")
        (user.home / "PHOTO.jpg").write_bytes(tutorial.photo())
        (setup,) = re.findall(r"```sh\n(.*?)```", tutorial.PAGE.text, re.S)
        setup = setup.replace("PATH/TO/akshi-mesh/akshi_mesh/client", client)
        user.run(setup.replace("PATH/TO/A", "~") + "rm -rf ~/clone")
        yield user


def test_tutorial_works(newcomer):
    ports, reserved = ports_for([tutorial.PAGE])
    with ExitStack() as stack:
        for port in reserved:
            stack.enter_context(port)
        for home in ("office", "laptop"):
            stack.callback(newcomer.attempt, f"akshi-node stop --home {home}", "repairs")
        tutorial.follow(UsersWorkbench(newcomer, ports), newcomer.home / "repairs")


def test_readme_works(newcomer):
    for check in (
        readme.assert_agent_example_works,
        readme.assert_library_example_works,
        readme.assert_two_node_example_works,
        readme.assert_testnet_example_works,
    ):
        check(newcomer.home, newcomer.environment, **IDENTITY)
