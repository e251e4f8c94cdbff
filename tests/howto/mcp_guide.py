"""Follow docs/howto/mcp.md with the official servers, and pair a second node."""

import os
import re
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.akshi_mesh.features.mcp import official
from tests.howto.page import Page
from tests.howto.workbench import ROOT, Workbench, ports_for
from tests.promises import world
from tests.strict_providers import serving_providers

KEY = "sk-proj-Zq8Xv2LmT4rB7nYc1KdW9hGs5JfA3uEp"
MEMORY = Path("/dev/shm")  # ten thousand files are written and deleted much faster there
BEFORE = """```console
$ git init -q project && echo "buy milk" > project/notes.txt && git -C project add notes.txt
$ akshi-node init
…
$ echo {key} | akshi-node models add openai --url {url} --model gpt-5.6
added openai: gpt-5.6 at …
…
$ akshi-node run --detach --listen 127.0.0.1:4821 --keep
…
```
"""
AFTER = """```console
$ akshi-node run --init --detach --listen 127.0.0.1:4822 --home laptop
…
$ akshi-node invite --name laptop {permissions} > invitation
…
$ akshi-node join --name server --home laptop < invitation
joined: did:key:z6Mk… (server)
there, this node may: a2a:helper
…
```
"""


def page_for(guide, url, folder):
    """Return the page's section with fixed versions, between the steps that it leaves to others."""
    (section,) = re.findall(r"^## Use the tools in your own agent$(.*?)^## ", guide, re.S | re.M)
    (permissions,) = re.findall(r"`(--allow [^`]+)`", section)
    for *_, package in (official.FILES, official.MEMORY, official.GIT):
        name = package.rpartition("@")[0]
        assert section.count(name) == 1, name
        section = section.replace(name, package)
    text = BEFORE.format(key=KEY, url=url) + section + AFTER.format(permissions=permissions)
    (folder / "mcp.md").write_text(text)
    return Page.read(folder / "mcp.md")


def package_tmpfs():
    """Return an in-memory file system with enough space that allows execution, or None."""
    found = os.statvfs(MEMORY) if MEMORY.is_dir() else None
    is_fit = found and not found.f_flag & os.ST_NOEXEC and found.f_bavail * found.f_frsize > 1 << 30
    return MEMORY if is_fit else None


@contextmanager
def followed(guide, kind=Workbench):
    """Follow the text `guide`, and yield the folders `server`, `laptop` and `project`."""
    with ExitStack() as stack:
        directory = stack.enter_context(world.directory())
        data = stack.enter_context(tempfile.TemporaryDirectory(dir=package_tmpfs()))
        page = page_for(guide, stack.enter_context(serving_providers(KEY)).url("openai"), directory)
        ports, keepers = ports_for([page])
        for keeper in keepers:
            stack.enter_context(keeper)
        ports = {port: ports[port] for port in ("4821", "4822")}
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        offline = {"npm_config_offline": "true", "UV_OFFLINE": "1", "XDG_DATA_HOME": data}
        for name, value in (official.ENVIRONMENT | offline).items():
            patch.setenv(name, value)
        patch.setenv("PATH", str(ROOT / ".venv/bin"), prepend=os.pathsep)
        patch.setenv("AKSHI_HOME_DIR", str(directory / "server"))
        patch.delenv("XDG_RUNTIME_DIR", raising=False)
        patch.chdir(directory)
        bench = kind(page, directory, ports)
        stack.callback(bench.close)
        for step in page.steps:
            bench.do(step)
        yield SimpleNamespace(
            **{name: Path(name).resolve() for name in ("server", "laptop", "project")}
        )
