"""`make quick`: run the tests that mirror or import the changed files.

A change is what differs from the branch `main`, or from the commit in BASE, committed or not.
Stories and the proofs run only if their own file has changed. At the end, this names the slower
targets that the change needs.
"""

import fnmatch
import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path

from tests import deciding
from tests.conftest import job_of

ROOT = Path(__file__).parent.parent
PACKAGES = ("identity", "sync", "sandbox", "akshi_mesh", "testnet", "bench")
FILES_A_PROCESS = 4  # with fewer files, another process costs more than it saves
# This also finds imports in programs that a test contains as strings.
IMPORT = re.compile(r"(?m)^ *(?:from ([\w.]+) import (\([^)]*\)|.*)|import ([\w.]+))")

IN_JAIL = re.compile(r'\bin_jail\("(\w+)"\)')  # imports a module of ACP_CLIENT as a jail does
ACP_CLIENT = "sandbox.runtimes.native.in_jail.acp"

# The targets that `make test` and `make test-all` do not cover, with the paths that need them.
FURTHER_TARGETS = {
    "docs": ("*.md", "mkdocs.yml"),
    "verify": ("sync/*", "identity/*", "sandbox/gate.py", "sandbox/rules/approvals.py", "*.tla"),
    "simulate": ("sync/tasks/*", "sync/journal/*", "sync/engine*", "testnet/world/*"),
    "test-releases": ("sync/messages.py", "sync/support.py", "akshi_mesh/transport/*"),
    "test-frameworks": ("sandbox/jail/*", "sandbox/runtimes/native/*"),
    "test-services": ("sandbox/postgres/*", "*/s3.py"),
    "test-conformance": ("akshi_mesh/features/mcp/*",),
    "test-libreoffice": ("akshi_mesh/commands/records/*", "akshi_mesh/cli/workbooks.py"),
    "test-whisper": ("*transcri*",),
    "test-microvm": ("sandbox/jail/*", "sandbox/microvm/*"),
    "test-vms": ("sandbox/kernel/*", "sandbox/worker/*", "akshi_mesh/commands/service/*"),
    "test-nat": ("akshi_mesh/transport/iroh*",),
}


def changed(base):
    def git(*argv):
        return subprocess.check_output(["git", *argv], cwd=ROOT, text=True).splitlines()

    since = git("diff", "--name-only", "--merge-base", base)
    return [*since, *git("ls-files", "--others", "--exclude-standard")]


def tests_of(name):
    """Return the test files for a changed file: those that mirror it, and those that import it."""
    path = Path(name)
    if path.parts[0] == "tests" and path.match("test_*.py"):
        return [path] if (ROOT / path).exists() else []
    return sorted({*mirror(path), *importers(path)})


def mirror(path):
    """Return the test files of the nearest folder that mirrors `path`."""
    if path.parts[0] in PACKAGES:
        path = "tests" / path
    elif path.parts[0] != "tests":
        return []
    for folder in path.parents[:-2]:
        if _tests_in(folder):
            return [file for file in _tests_in(folder) if file in short_tests()]
    return []


def importers(path):
    """Return the test files that import the module at `path`."""
    if path.suffix != ".py":
        return []
    parts = (path.parent if path.stem == "__init__" else path.with_suffix("")).parts
    return _importers_by_module().get(".".join(parts), [])


@cache
def short_tests():
    """Return the text of each test file that is neither a story nor a proof."""
    files = sorted((ROOT / "tests").rglob("test_*.py"))
    return {
        file.relative_to(ROOT): file.read_text(encoding="utf-8")
        for file in files
        if job_of(file) in {None, "processes", "long"}
    }


@cache
def _tests_in(folder):
    return [file.relative_to(ROOT) for file in sorted((ROOT / folder).glob("test_*.py"))]


@cache
def _importers_by_module():
    found = {}
    for file, text in short_tests().items():
        for package, names, module in IMPORT.findall(text):
            below = (f"{package}.{name}" for name in re.findall(r"\w+", names))
            for name in {package or module, *below}:
                found.setdefault(name, []).append(file)
        for name in IN_JAIL.findall(text):
            found.setdefault(f"{ACP_CLIENT}.{name}", []).append(file)
    return found


def further_commands(names):
    """Return the `make` commands to run before a change to these files is submitted."""
    targets = [
        target
        for target, patterns in FURTHER_TARGETS.items()
        if any(fnmatch.filter(names, pattern) for pattern in patterns)
    ]
    if deciding_files := " ".join(sorted(set(names) & set(deciding.FILES))):
        targets += ["coverage", f'mutation ONLY="{deciding_files}"']
    return [f"make {target}" for target in ("test", "test-all", *targets)]


def main():
    base = os.environ.get("BASE") or "main"
    names = changed(base)
    exit_code = run_tests(names, base)
    if names:
        print("Before you submit this change, also run:", *further_commands(names), sep="\n  ")
    return exit_code


def run_tests(names, base):
    files = sorted({str(file) for name in names for file in tests_of(name)})
    if not files:
        print(f"no tests belong to what has changed since {base}; name another commit with BASE=…")
        return 0
    processes = min(len(files) // FILES_A_PROCESS, os.cpu_count() or 1)
    spread = ["-n", str(processes), "--dist", "loadfile"] if processes > 1 else []
    return subprocess.call([sys.executable, "-m", "pytest", "-q", *spread, *files], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
