"""`make quick`: run the tests that mirror the changed files.

A change is what differs from the branch `main`, or from the commit in BASE, committed or not.
Slow tests run only if their own file has changed.
"""

import os
import subprocess
import sys
from pathlib import Path

from tests.conftest import job_of

ROOT = Path(__file__).parent.parent
PACKAGES = ("identity", "sync", "sandbox", "akshi_mesh", "testnet", "bench")
FILES_A_PROCESS = 4  # with fewer, a further process costs more than it saves


def changed(base):
    def git(*words):
        return subprocess.check_output(["git", *words], cwd=ROOT, text=True).splitlines()

    since = git("diff", "--name-only", "--merge-base", base)
    return [*since, *git("ls-files", "--others", "--exclude-standard")]


def mirror(name):
    """Return the test files for a changed file: those of the nearest folder that mirrors it."""
    path = Path(name)
    if path.parts[0] in PACKAGES:
        path = "tests" / path
    elif path.parts[0] != "tests":
        return []
    elif path.match("test_*.py"):
        return [path] if (ROOT / path).exists() else []
    for folder in path.parents[:-2]:
        if found := sorted((ROOT / folder).glob("test_*.py")):
            return [file.relative_to(ROOT) for file in found if not job_of(file)]
    return []


def main():
    base = os.environ.get("BASE") or "main"
    files = sorted({str(file) for name in changed(base) for file in mirror(name)})
    if not files:
        print(f"no tests mirror what has changed since {base}; name another commit with BASE=…")
        return 0
    processes = min(len(files) // FILES_A_PROCESS, os.cpu_count() or 1)
    spread = ["-n", str(processes), "--dist", "loadfile"] if processes > 1 else []
    return subprocess.call([sys.executable, "-m", "pytest", "-q", *spread, *files], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
