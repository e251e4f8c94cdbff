"""The folders beside an agent's main file that belong to its source, even if that is one file.

`NAME.tier2.wheels` has wheels that the owner has built (`wheels.py`), and `NAME.tier2.hf` is a
Hugging Face cache. As part of the source, both are covered by the CID and by backups.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.environments.lock import main_file
from sandbox.runtimes.files import walk_folder
from sandbox.runtimes.native.runner.code import MODELS_SUFFIX

WHEELS_SUFFIX: Final = ".tier2.wheels"


def wheels_path(source: Path) -> Path:
    return _beside(source, WHEELS_SUFFIX)


def models_path(source: Path) -> Path:
    return _beside(source, MODELS_SUFFIX)


def wheel_files(folder: Path) -> list[Path]:
    """Return the wheels in `folder`, which need not exist. A source includes no symlinks."""
    if folder.is_symlink():
        return []
    paths = sorted(folder.glob("[!.]*.whl"))
    return [path for path in paths if path.is_file() and not path.is_symlink()]


def model_files(folder: Path, skips: Callable[[Path], bool]) -> Iterator[tuple[Path, Path]]:
    """Yield each file of a Hugging Face cache with its real path, except where `skips` says so.

    By default, such a cache consists of symlinks to its own blobs. Only those links are followed.
    """
    if folder.is_symlink() or not folder.is_dir() or skips(folder):
        return
    paths: list[Path] = []
    for directory, inside, files in walk_folder(folder):
        inside[:] = [name for name in inside if name[0] != "." and not skips(Path(directory, name))]
        paths += (Path(directory, name) for name in files if name[0] != ".")
    regular = {path for path in paths if path.is_file() and not path.is_symlink()}
    for path in sorted(paths):
        if path.is_file() and path.resolve() in regular:
            yield path, path.resolve()


def _beside(source: Path, suffix: str) -> Path:
    main = main_file(source)
    return main.parent.resolve() / main.with_suffix(suffix).name
