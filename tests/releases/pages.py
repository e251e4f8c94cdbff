"""The previous release's pages, with the edits that its users must make, and how to compare them.

Each edit is a patch in fixtures/COMMIT/pages/, as `git diff` prints it. Its first line is
"Changelog: " and the start of the bullet in CHANGELOG.md that tells users about it.

A page does not show exit codes, so fixtures/COMMIT/exit_codes.json has each one that is not 0.
"""

import io
import json
import re
import subprocess
import tarfile

from tests.howto.page import Step
from tests.howto.workbench import Workbench
from tests.releases.nodes import FIXTURES, PREVIOUS, ROOT

PATCHES = sorted((FIXTURES / PREVIOUS).glob("pages/*.patch"))
EXIT_CODES = json.loads((FIXTURES / PREVIOUS / "exit_codes.json").read_text())
_ANY_LINES = "…"
_MESSAGE = "akshi-node: "
# All that these commands print is a result, apart from messages. So is any other program's output.
_DATA = re.compile(r"akshi-node (task (send|watch)|journal read|records (get|list|find)) ")
# These print reports, which may gain lines. The pattern selects the lines that are results.
_REPORTS = {
    "agents dev": r"  \| (?!Traceback| )",
    "approvals list": "apr-",
    "task get": r"state |  \| ",
    **dict.fromkeys(("audit tail", "deploy status", "fleet invites", "fleet members"), ""),
    **dict.fromkeys(("mcp list", "schedule aside", "schedule list", "spend show"), ""),
}


def unpack(folder):
    """Write the release's pages and examples into `folder`, and apply the patches."""
    command = ["git", "archive", PREVIOUS, "README.md", "llms.txt", "docs", "examples"]
    with tarfile.open(fileobj=io.BytesIO(subprocess.check_output(command, cwd=ROOT))) as archive:
        archive.extractall(folder)
    # In a folder of another repository, `git apply` would silently skip these paths.
    subprocess.run(["git", "init", "-q"], cwd=folder, check=True)
    for patch in PATCHES:
        subprocess.run(["git", "apply", patch], cwd=folder, check=True)


def results_of(step):
    """Return the output that the page shows for a step, reduced to its results."""
    lines = [line for line in step.printed if not line.startswith(_MESSAGE)]
    if not step.typed.startswith("akshi-node ") or _DATA.match(step.typed):
        return lines
    results = [_ANY_LINES]
    for command, pattern in _REPORTS.items():
        if step.typed.startswith(f"akshi-node {command}"):
            for line in lines:
                if line != _ANY_LINES and re.match(pattern, line):
                    results += [line, _ANY_LINES]
    return results


class ResultsWorkbench(Workbench):
    """Compares each command's exit code and results, but not its messages."""

    def _fits(self, step: Step, code: int, printed: str) -> bool:
        is_shown_failing = any(line.startswith(f"{_MESSAGE}error: ") for line in step.printed)
        expected = EXIT_CODES[step.typed] if is_shown_failing else 0
        lines = [line for line in printed.splitlines() if not line.startswith(_MESSAGE)]
        return code == expected and self._elision.fits(results_of(step), "\n".join(lines))
