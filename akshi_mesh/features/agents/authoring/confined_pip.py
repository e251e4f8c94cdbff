"""Run pip so that it starts no build, and writes only into one folder."""

import re
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from akshi_mesh.errors import UsageError
from akshi_mesh.process.installer import run_installer

RUNTIME: Final = "3.14.0"  # the Python of agents
PIP_S_MAX: Final = 3_600.0  # the wheels of a native program may have gigabytes
_ALWAYS: Final = ("--disable-pip-version-check", "--no-input", "--no-cache-dir", "--quiet")


def pip(verb: str, *arguments: str, into: Path | None = None, python: Path | None = None) -> str:
    """Run pip, which takes only wheels and may write only below `into`; return its output.

    It chooses for the environment of `python`, or else for the Python of agents.

    Raises:
        UsageError: with the reason that pip gives.
        CommandFailed: pip is not done in time.
    """
    package = find_spec("pip")
    assert package is not None, "pip is a dependency"
    assert package.origin is not None
    runner = Path(package.origin).with_name("__pip-runner__.py")  # as for `pip --python`
    script = _CONFINED if python else _AS_RUNTIME + _CONFINED
    confined = (str(python or sys.executable), "-IB", "-c", script, str(into or "."), str(runner))
    done = run_python("pip", *confined, verb, *_ALWAYS, "--only-binary", ":all:", *arguments)
    if done.returncode:
        errors = re.findall(r"^ERROR: (.+)", done.stderr, re.M) or done.stderr.splitlines()[-1:]
        why = "; ".join(errors) or "pip has failed"
        if "No matching distribution" in why:
            why += "; check its name and version; it needs a wheel, as a build would run its code"
        raise UsageError(why)
    return done.stdout


def run_python(name: str, *argv: str) -> "subprocess.CompletedProcess[str]":
    """Run the step `name` of an installation. Raises CommandFailed."""
    # In another folder, as there may be a pip.py beside the agent, or a file named like a library.
    with tempfile.TemporaryDirectory() as empty:
        return run_installer(name, argv, folder=Path(empty), timeout_s=PIP_S_MAX)


# With --python-version, pip still reads the markers of dependencies for its own Python. The
# specification of markers defines their values by these two functions.
_AS_RUNTIME: Final = f"""\
import platform
platform.python_version = lambda: {RUNTIME!r}
platform.python_version_tuple = lambda: {tuple(RUNTIME.split("."))!r}
"""
# Runs pip with an audit hook (PEP 578). That is enough, as only code of pip runs: the hook refuses
# the first step with which a wheel would get further.
_CONFINED: Final = """\
import os, runpy, sys, tempfile
tempfile.tempdir = os.getcwd()
places = tuple(os.path.join(os.path.realpath(one), "") for one in (sys.argv[1], "."))
changes = {"os.chmod": 1, "os.link": 2, "os.mkdir": 1, "os.remove": 1, "os.rename": 2}

def is_inside(path):
    return os.path.join(os.path.realpath(os.fsdecode(path)), "").startswith(places)

def hook(event, args):
    if event == "subprocess.Popen":  # pip needs only these two, and goes on without others
        if not os.path.basename(args[0]).startswith(("keyring", "ld-musl-")):
            raise PermissionError("a library needs a build, which would run its code")
    paths = args[: changes.get(event, 0)]
    if event == "open" and args[2] & (os.O_WRONLY | os.O_RDWR):
        paths = args[:1]
    for path in paths:
        if event == "os.remove":  # removes a link, and not what it points to
            path = os.path.dirname(path)
        if not isinstance(path, int) and path != os.devnull and not is_inside(path):
            raise PermissionError("a library would write outside of its folder")

sys.path[:] = [one for one in sys.path if not is_inside(one)]  # pip imports no new library
sys.addaudithook(hook)
del sys.argv[:2]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
