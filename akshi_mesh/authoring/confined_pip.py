"""Run pip with builds disabled and writes restricted to one directory."""

import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from akshi_mesh.errors import UsageError
from akshi_mesh.process.installer import run_installer

RUNTIME: Final = "3.15.2"  # the Python version that tier 1 agents run on
PIP_S_MAX: Final = 3_600.0  # a native agent's wheels can total several gigabytes
SOURCES_VARIABLE: Final = "AKSHI_PIP_SOURCES"  # see `_CONFINED`
_ALWAYS: Final = ("--disable-pip-version-check", "--no-input", "--no-cache-dir")


def pip(
    verb: str,
    *arguments: str,
    into: Path | None = None,
    python: Path | None = None,
    settings: Mapping[str, str] | None = None,
) -> str:
    """Run a pip command with source builds disabled, and return its output.

    pip can write only under `into` and in a temporary directory. Wheels are selected for the
    interpreter `python`, or by default for the agents' Python runtime. `settings` are extra
    environment variables.

    Raises:
        UsageError: pip failed; the message is pip's error.
        CommandFailed: pip timed out.
    """
    argv = pip_command(verb, into=into, python=python, prelude="" if python else _AS_RUNTIME)
    done = run_python("pip", *argv, "--quiet", *arguments, settings=settings)
    if done.returncode:
        errors = re.findall(r"^ERROR: (.+)", done.stderr, re.M) or done.stderr.splitlines()[-1:]
        why = "; ".join(errors) or "pip failed"
        if "No matching distribution" in why:
            why += (
                "; check the name and version; a wheel is required, because a source build "
                "would run the library's code"
            )
        raise UsageError(why)
    return done.stdout


def pip_command(
    verb: str, *, into: Path | None, python: Path | None = None, prelude: str
) -> list[str]:
    """Return the command for a pip that writes only under `into` and its working directory.

    `prelude` is Python code that runs first.
    """
    package = find_spec("pip")
    assert package is not None, "pip is a dependency"
    assert package.origin is not None
    runner = Path(package.origin).with_name("__pip-runner__.py")  # as for `pip --python`
    script = prelude + _CONFINED
    confined = (str(python or sys.executable), "-IB", "-c", script, str(into or "."), str(runner))
    return [*confined, verb, *_ALWAYS, "--only-binary", ":all:"]


def run_python(
    name: str, *argv: str, settings: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run the installer command `argv` in an empty temporary directory. Raises CommandFailed.

    `name` identifies the step in error messages.
    """
    # Use an empty working directory, because the agent's directory could contain a pip.py or a file
    # named after a library.
    with tempfile.TemporaryDirectory() as empty:
        return run_installer(name, argv, folder=Path(empty), settings=settings, timeout_s=PIP_S_MAX)


# Even with --python-version, pip evaluates dependency markers for its own interpreter. The marker
# specification defines the version in terms of these two functions, so patch them.
#
# Native code is stripped, so a wheel for CPython 3.14 is as good as one for 3.15. Many versions of
# libraries have no newer wheel, and pip has no option to accept both.
_AS_RUNTIME: Final = f"""\
import platform
platform.python_version = lambda: {RUNTIME!r}
platform.python_version_tuple = lambda: {tuple(RUNTIME.split("."))!r}
from pip._internal.models.target_python import TargetPython
from pip._vendor.packaging.tags import Tag
own_tags = TargetPython.get_sorted_tags

def with_older_tags(target):
    tags = own_tags(target)
    return tags + [Tag("cp314", "cp314", tag.platform) for tag in tags if tag.abi == "cp315"]

TargetPython.get_sorted_tags = with_older_tags
"""
# Runs pip under an audit hook (PEP 578). A hook is sufficient because only pip's own code runs: it
# blocks the subprocess or file write that a wheel would need to run any code itself.
#
# pip has no option that ties a library to one index. So for each library in SOURCES_VARIABLE, its
# collector is replaced with one that knows only that library's index. pip is loaded from beside the
# runner, because the interpreter may be one that has no pip.
_CONFINED: Final = """\
import importlib.machinery, importlib.util, json, os, runpy, sys, tempfile
tempfile.tempdir = os.getcwd()
places = tuple(os.path.join(os.path.realpath(path), "") for path in (sys.argv[1], "."))
changes = {"os.chmod": 1, "os.link": 2, "os.mkdir": 1, "os.remove": 1, "os.rename": 2}

def is_inside(path):
    return os.path.join(os.path.realpath(os.fsdecode(path)), "").startswith(places)

def hook(event, args):
    if event == "subprocess.Popen":  # pip needs only these two and tolerates other failures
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

sys.path[:] = [path for path in sys.path if not is_inside(path)]  # never import what pip installs
sys.addaudithook(hook)
del sys.argv[:2]

if sources := json.loads(os.environ.get("AKSHI_PIP_SOURCES", "{}")):
    if "pip" not in sys.modules:
        root = os.path.dirname(os.path.dirname(sys.argv[0]))
        spec = importlib.machinery.PathFinder.find_spec("pip", [root])
        sys.modules["pip"] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(sys.modules["pip"])
    from pip._internal.index.collector import LinkCollector
    from pip._internal.models.search_scope import SearchScope
    from pip._vendor.packaging.utils import canonicalize_name
    collect_anywhere = LinkCollector.collect_sources

    def collect(collector, project_name, *args, **kwargs):
        if source := sources.get(canonicalize_name(project_name)):
            url, is_flat = source
            links, indexes = ([url], []) if is_flat else ([], [url])
            scope = SearchScope.create(find_links=links, index_urls=indexes, no_index=False)
            collector = LinkCollector(collector.session, scope)
        return collect_anywhere(collector, project_name, *args, **kwargs)

    LinkCollector.collect_sources = collect
runpy.run_path(sys.argv[0], run_name="__main__")
"""
