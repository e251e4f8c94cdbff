"""Replace a whole directory, as `identity.files.replacing` does for a file."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def replacing_folder(folder: Path, *, prefix: str) -> Iterator[Path]:
    """Yield a path at which to build a directory, which replaces `folder` when the block exits.

    If the block raises, `folder` is unchanged. The path is inside a temporary sibling directory
    whose name starts with `prefix`.
    """
    with tempfile.TemporaryDirectory(dir=folder.parent, prefix=prefix) as work:
        new = Path(work, "new")
        yield new
        with suppress(FileNotFoundError):
            folder.rename(Path(work, "old"))
        new.rename(folder)
