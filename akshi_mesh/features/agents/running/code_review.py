"""Compare a stored package with the code that an agent runs."""

from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from akshi_mesh.api.code_review import CodeReview
from akshi_mesh.features.agents.review import snapshots
from akshi_mesh.features.agents.review.compare import compare, read_piece
from akshi_mesh.features.agents.running.task_codes import RUNNER
from akshi_mesh.process.home import Home
from sandbox.errors import InvalidAgent
from sandbox.runtimes.wasm.kept import KeptCode


@lru_cache(maxsize=2)  # an open dashboard page asks again after each event
def review_stored(
    home: Home, package: Path, running: tuple[str, str] | None, file: str | None, offset: int
) -> CodeReview:
    """Review a package that is named by its hash. `running` is an agent's code ID and path."""
    old = snapshots.CodeSnapshot()
    if running:
        code_id, source = running
        with suppress(InvalidAgent, OSError):  # the review then says that it compares nothing
            if code_id.startswith(RUNNER):
                old = snapshots.of_runner(home.sources_path, code_id.removeprefix(RUNNER))
            else:
                old = snapshots.of_wasm(KeptCode(home.code_path).read(code_id), Path(source))
    new = snapshots.of_package(package)
    return compare(new, old) if file is None else read_piece(new, old, file, offset)
