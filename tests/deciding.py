"""The code that authorizes host calls and rulings, and the tests that must cover all of it.

    python -m tests.deciding

runs these tests, and fails unless they take every branch of every file. `tests.mutation` breaks
the same files. See docs/explanation/testing.md.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[1]
PATTERNS = (
    "sandbox/capabilities/**/*.py",
    "sandbox/rules/*.py",
    *(f"sandbox/postgres/{name}.py" for name in ("address", "authentication", "login")),
    *(f"sandbox/postgres/{name}.py" for name in ("messages", "roles", "scram", "startup")),
    "sandbox/postgres/settings.py",
    *(f"sandbox/assistant/{name}/*.py" for name in ("calls", "rules")),
    *(f"sandbox/{name}.py" for name in ("audit", "gate", "pacing/rate")),
    *(f"identity/{name}.py" for name in ("cbor", "envelope", "grants", "permissions", "trust*")),
    *(f"identity/{name}.py" for name in ("attestation", "membership")),
    "akshi_mesh/storage/hold.py",
    "akshi_mesh/context/hold_state.py",
    *(f"sync/journal/tree/{name}.py" for name in ("cuts", "links", "policy", "rules", "rulings")),
)
# Tests with these markers do not count. Even with a fixed seed, Hypothesis draws constants from the
# loaded source code, so an unrelated change could alter which branches a property test takes.
# Tests of the job `long` are slow when traced.
UNCOUNTED = ("hypothesis", "job")


def matching(pattern: str) -> list[str]:
    """Return the paths that match `pattern`, relative to the repository; there must be one."""
    found = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob(pattern))
    assert found, f"{pattern} matches no file"
    return found


FILES = tuple(path for pattern in PATTERNS for path in matching(pattern))


def tests() -> list[str]:
    """Return the tests of these files. They use no sockets and no guests."""
    patterns = (
        *(f"tests/sandbox/test_{name}*.py" for name in ("audit", "gate", "matrix")),
        *(f"tests/sandbox/test_{name}.py" for name in ("always_rules", "trace_answers", "policy")),
        *(f"tests/sandbox/pacing/test_{name}*.py" for name in ("bulk_share", "rate")),
        "tests/sandbox/capabilities/**/test_*.py",
        "tests/sandbox/rules/test_*.py",
        *(f"tests/sandbox/postgres/test_{name}.py" for name in ("address", "authentication")),
        *(f"tests/sandbox/postgres/test_{name}.py" for name in ("login", "settings", "startup")),
        "tests/sandbox/assistant/**/test_*.py",
        # Complete calls against an in-memory node.
        *(f"tests/sandbox/agents/test_{name}.py" for name in ("attempt", "chunked_reads")),
        "tests/akshi_mesh/assistant/documents/notes/test_*.py",
        *(f"tests/identity/test_{name}.py" for name in ("attestation", "author", "revocation")),
        *(f"tests/identity/test_{name}.py" for name in ("inference_right", "membership")),
        *(f"tests/identity/test_{name}.py" for name in ("eraser_right", "positions")),
        "tests/sync/journal/test_tree_rul*.py",
        "tests/akshi_mesh/storage/test_hold.py",
        "tests/akshi_mesh/context/test_hold_state.py",
        *(
            f"tests/identity/test_*{name}.py"
            for name in ("caps", "cbor", "cose", "envelope", "grants", "record", "rights", "trust")
        ),
    )
    return [path for pattern in patterns for path in matching(pattern)]


def main() -> int:
    """Run the tests; return 0 if they pass and take every branch."""
    with tempfile.TemporaryDirectory() as folder:
        data = f"--data-file={folder}/coverage"
        # Ignore the project's coverage configuration, which measures whole packages.
        options = [data, "--rcfile=/dev/null", f"--include={','.join(FILES)}"]
        run = [sys.executable, "-m", "coverage", "run", "--branch", *options]
        counted = " and ".join(f"not {marker}" for marker in UNCOUNTED)
        run += ["-m", "pytest", "-q", "-m", counted, *tests()]
        ended = subprocess.run(run, cwd=ROOT, check=False)
        if ended.returncode:
            return ended.returncode
        report = [sys.executable, "-m", "coverage", "report", *options]
        report += ["--show-missing", "--skip-covered", "--fail-under=100"]
        return subprocess.run(report, cwd=ROOT, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
