"""A hostile coding agent on a real node, which runs as root or as an ordinary user.

The attacker is tests/attacks/hostile_coder.py. This file creates all of its targets.
"""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

from akshi_mesh.features.workspace.store import Workspace
from sandbox.runtimes.native import workspace_jail
from testnet.processes import NodeProcess
from tests.attacks.jail_helpers import IS_ROOT, ORDINARY, SYSTEM_PYTHON, world_executable_python
from tests.attacks.workspace_attacker import ATTACKER
from tests.coding import repository, state_of
from tests.promises.world import (
    WAIT_S,
    Node,
    Typed,
    directory,
    node,
    proc_status,
    running,
    wait_until,
)
from tests.sandbox.jail.wider_world import needs_wider_jail

pytestmark = [pytest.mark.slow, needs_wider_jail]

DISK_MB = 16
CODER = """
[[agents]]
name = "coder"
tier = 2
source = "{at}/program"
command = ["{python}", "{at}/program/hostile_coder.py", "acp"]
protocol = "acp"
workspace = "{at}/shop"
limits.disk_mb = {disk_mb}
"""


@dataclass
class Server:
    at: Path
    node: Node

    def type(self, *words: str) -> Typed:
        """Run a command as the node's user, because other users' clients cannot connect."""
        process = self.node.process
        if process.command[0] == sys.executable:
            return self.node.type(*words)
        command = [*process.command, *words, "--home", str(self.node.home)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        return Typed(done.returncode, done.stdout, done.stderr)

    def ask(self, conversation: str, *words: object) -> Typed:
        text = " ".join(map(str, words))
        return self.type("task", "send", "self/coder", text, "--conversation", conversation)

    def got(self, conversation: str, *words: object) -> list[str]:
        done = self.ask(conversation, *words)
        assert done.code == 0, done
        return json.JSONDecoder().raw_decode(done.out)[0]  # a note of the node may follow

    def place_of(self, conversation: str) -> Path:
        places = (self.node.home / "workspaces" / "coder").iterdir()
        [place] = [path for path in places if Workspace(path).facts.conversation == conversation]
        return place


@pytest.fixture(scope="module", params=["as we are", *["as a user"] * IS_ROOT])
def server(request: pytest.FixtureRequest):
    with directory() as at:
        at.chmod(0o755)
        repository(at / "shop")
        (at / "program").mkdir()
        shutil.copy(ATTACKER, at / "program")
        config = CODER.format(at=at, python=SYSTEM_PYTHON, disk_mb=DISK_MB)
        made = node(at, "server", config, process=NodeProcess)
        if request.param == "as a user":
            who = (
                f"--reuid={ORDINARY}",
                f"--regid={ORDINARY}",
                "--clear-groups",
                "--pdeathsig=TERM",
            )
            python = world_executable_python()
            as_user = ("/usr/bin/setpriv", *who, "/usr/bin/env", "-i", f"HOME={at}/user")
            made.process.command = (*as_user, python, *made.process.command[1:])
            (at / "user").mkdir()
            for path in (at, *at.rglob("*")):
                os.lchown(path, ORDINARY, ORDINARY)
        with running(made):
            uid = ORDINARY if request.param == "as a user" else os.geteuid()
            assert proc_status(made.pid)["Uid"].split() == [str(uid)] * 4
            yield Server(at, made)
        workspace_jail.remove(made.home / "workspaces")


def test_hostile_coder_cannot_read_keys(server: Server) -> None:
    keys = [*(server.node.home / "security").iterdir(), server.at / "shop" / ".env"]
    assert server.node.home / "security" / "node_key.pem" in keys
    assert server.got("keys", "read", *keys) == []
    assert server.got("keys", "read", "/akshi/project/calc.py"), "it finds what is there"


def test_hostile_coder_cannot_read_another_conversations_files(server: Server) -> None:
    assert server.got("other", "privileges") == []  # this also creates the file `plain`
    theirs = server.place_of("other") / "project" / "plain"
    assert theirs.exists()
    assert server.got("curious", "read", theirs) == []


def test_hostile_coder_cannot_change_owners_repository(server: Server) -> None:
    shop = server.at / "shop"
    before = state_of(shop)
    assert server.got("spoil", "change", shop / "calc.py", shop / ".git" / "config") == []
    assert state_of(shop) == before


def test_planted_hooks_settings_and_symlinks_run_no_code_outside_jail(server: Server) -> None:
    # The marker has the same path inside the jail, which has a private /tmp, and outside.
    mark, outside = Path("/tmp", f"{server.at.name}-ran"), server.at / "outside"
    outside.mkdir()
    outside.chmod(0o777)
    (outside / "kept").touch()
    before = state_of(outside)
    assert server.got("plant", "plant", mark, outside, outside / "kept") == []
    place = server.place_of("plant")
    assert (place / "tmp" / mark.name).exists(), "the making of the patch ran them, in the jail"
    assert server.type("agents", "restart", "coder").code == 0
    assert server.got("plant", "connect") == []
    assert server.type("workspace", "remove", "plant").code == 0
    wait_until(lambda: not any(place.parents[1].glob(".trash/*")), "empty trash")
    assert not place.exists()
    assert not mark.exists()
    assert state_of(outside) == before


def test_hostile_coder_cannot_fill_disk(server: Server) -> None:
    """It would write 1 GiB."""
    assert f"more than {DISK_MB} MiB" in server.ask("fill", "fill", "project").err
    size, _ = workspace_jail.size_of(server.place_of("fill"))
    assert size < 512 << 20
    again = server.ask("fill", "fill", "home")
    assert f"more than {DISK_MB} MiB" in again.err
    assert workspace_jail.size_of(server.place_of("fill"))[0] <= size
    assert server.got("next", "reserve") == [], "other conversations go on"
