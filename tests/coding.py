"""A repository, and an agent with a workspace, for the tests of coding agents."""

import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from tests.http_server import LoopbackServer, QuietHandler

AGENT = Path(__file__).parent / "agents" / "acp_agent.py"
BROKEN = "def add(a, b):\n    return a - b\n"
ALONE = {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
ALONE |= {f"GIT_{who}_NAME": "Ann" for who in ("AUTHOR", "COMMITTER")}
ALONE |= {f"GIT_{who}_EMAIL": "ann@example.org" for who in ("AUTHOR", "COMMITTER")}


def in_jail(name: str):
    """Import a module of the ACP client, whose modules import each other by bare name."""
    for module in ("akshi_git", "akshi_snapshot", name):
        sys.modules[module] = import_module(f"sandbox.runtimes.native.in_jail.acp.{module}")
    return sys.modules[name]


def git(folder: Path, *argv: str, stdin: bytes = b"") -> str:
    done = subprocess.check_output(["git", *argv], cwd=folder, env=os.environ | ALONE, input=stdin)
    return done.decode().strip()


def repository(folder: Path) -> Path:
    """Make a repository with a broken calc.py, and a .env that is not committed."""
    folder.mkdir()
    (folder / "calc.py").write_text(BROKEN)
    (folder / "run_tests.sh").write_text(
        "#!/bin/sh\npython3 -c 'import calc; assert calc.add(1, 2) == 3' && echo passed\n"
    )
    (folder / "run_tests.sh").chmod(0o755)
    git(folder, "init", "-q", "-b", "main")
    git(folder, "add", ".")
    git(folder, "commit", "-qm", "Begin")
    (folder / ".env").write_text("TOKEN=of-the-owner\n")
    return folder


def state_of(folder: Path) -> dict[str, object]:
    """Return a snapshot of everything under `folder`."""
    return {
        str(path): (
            (state := path.lstat()).st_mode,
            state.st_uid,
            state.st_nlink,
            state.st_mtime_ns,
            path.is_file() and hashlib.sha256(path.read_bytes()).hexdigest(),
        )
        for path in (folder, *folder.rglob("*"))
    }


def coder(at: Path, name: str = "coder", settings: str = "") -> str:
    """Return the [[agents]] entry of `acp_agent.py`, for the repository `shop` in `at`."""
    source = at / "program"
    if not source.exists():
        (source / "home").mkdir(parents=True)
        (source / "home" / "AGENTS.md").write_text("Be brief.\n")
        shutil.copy(AGENT, source)
    return f"""
[[agents]]
name = "{name}"
tier = 2
source = "{source}"
command = ["{sys.executable}", "{source / AGENT.name}"]
protocol = "acp"
workspace = "{at}/shop"
{settings}
"""


class _Model(QuietHandler):
    def do_POST(self) -> None:
        size = int(self.headers["content-length"])
        self.rfile.read(size)
        self.server.sizes.append(size)
        choice = {"index": 0, "finish_reason": "stop"}
        choice["message"] = {"role": "assistant", "content": "next"}
        usage = {"prompt_tokens": size // 4, "completion_tokens": 1}
        data = json.dumps({"id": "m", "model": "m", "choices": [choice], "usage": usage}).encode()
        self.send_body(200, data, "application/json")


@contextlib.contextmanager
def model() -> Iterator[tuple[str, list[int]]]:
    """Run a model that costs money; yield its route, and the sizes of the requests to it."""
    with LoopbackServer(_Model) as server:
        server.sizes = []
        route = f"""
[[router.routes]]
name = "m"
provider = "openai"
model = "m"
base_url = "{server.url}/v1"
price_in = "0.01USD"
price_out = "0.01USD"
"""
        yield route, server.sizes


def tracker(folder: Path) -> Path:
    """Write a stdio MCP server with the tool `close_issue` into `folder`; return its path."""
    folder.mkdir()
    return Path(shutil.copy(AGENT.with_name("tracker_server.py"), folder))
