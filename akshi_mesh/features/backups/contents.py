"""The file `backup.json`, which holds the metadata of a backup."""

import hashlib
import json
import os
import re
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from pathlib import Path, PurePosixPath
from typing import Final, Self

from akshi_mesh.errors import UsageError
from identity.device_records import TIME_MS_MAX

FILE_NAME: Final = "backup.json"
FILE_BYTES_MAX: Final = 1 << 20
# The folder in a backup that holds the saved folders. No other name in a backup is hidden.
FOLDERS: Final = ".folders"
FOLDERS_MAX: Final = 256  # the owner reads one line for each at a restore
_PATH_CHARS_MAX: Final = 4096  # PATH_MAX on Linux
_STORED: Final = re.compile(r"\.folders/[0-9a-z]{1,64}")


@dataclass(frozen=True, slots=True)
class SavedFolder:
    """A folder that agents may write, and whose files are in a backup.

    Attributes:
        path: The folder's old absolute path, without `.` or `..`. Escape it before printing it.
        stored: The relative path of its files in the unpacked backup.
    """

    path: str
    stored: str

    @classmethod
    def of(cls, path: str) -> Self:
        """Choose a stored name that is the same in every backup, which keeps differences small."""
        return cls(path, f"{FOLDERS}/{hashlib.sha256(os.fsencode(path)).hexdigest()[:16]}")

    @property
    def is_valid(self) -> bool:
        """Whether `path` is absolute, normalized and not the root, and `stored` is well-formed."""
        root, *names = self.path.split("/")
        is_normal = not root and {"", ".", ".."}.isdisjoint(names)
        is_usable = 1 < len(self.path) <= _PATH_CHARS_MAX and _is_path(self.path)
        return is_normal and is_usable and _STORED.fullmatch(self.stored) is not None


@dataclass(frozen=True, slots=True)
class BackupContents:
    """The metadata of a backup. The backup may be forged, so `extract_from` validates each field.

    Attributes:
        home: The path of the home that was backed up.
        without_database: The agents whose databases are missing from the backup.
        folders: The saved folders. None of them is inside another.
        spellings: Maps each granted path as runtime.toml spells it, such as `~/notes`, to its
            absolute path on the old machine. Paths that are spelled that way already are omitted.
    """

    home: str
    made_ms: int
    without_database: tuple[str, ...] = ()
    folders: tuple[SavedFolder, ...] = ()
    spellings: dict[str, str] = field(default_factory=dict)

    def write(self, folder: Path) -> Path:
        """Write the file into `folder`, and return its path."""
        path = folder / FILE_NAME
        path.write_text(json.dumps(asdict(self)))
        return path

    @classmethod
    def extract_from(cls, folder: Path) -> Self:
        """Read the file in the unpacked backup `folder`, and delete it so that it is not installed.

        Raises:
            UsageError: The file is missing or malformed.
        """
        path = folder / FILE_NAME
        try:
            with path.open("rb") as file:
                fields = json.loads(file.read(FILE_BYTES_MAX))
            path.unlink()
        except (OSError, ValueError, RecursionError):
            fields = None
        match fields:
            case {"home": str(home), "made_ms": int(made_ms)} if 0 <= made_ms <= TIME_MS_MAX:
                agents = fields.get("without_database", [])
                saved = _parse_folders(fields.get("folders", []), folder)
                spellings = fields.get("spellings", {})
                is_valid = isinstance(agents, list) and _is_path(home) and _are_paths(spellings)
                if is_valid and saved is not None:
                    return cls(home, made_ms, tuple(map(str, agents)), saved, spellings)
        raise UsageError(f"invalid backup: its {FILE_NAME} is missing or malformed")


def _parse_folders(listed: object, unpacked: Path) -> tuple[SavedFolder, ...] | None:
    """Return the folders in `listed`, or None if any is invalid, missing, repeated or nested."""
    if not isinstance(listed, list) or len(listed) > FOLDERS_MAX:
        return None
    folders: list[SavedFolder] = []
    for fields in listed:
        match fields:
            case {"path": str(path), "stored": str(stored)}:
                folders.append(SavedFolder(path, stored))
            case _:
                return None
    if not all(folder.is_valid and (unpacked / folder.stored).is_dir() for folder in folders):
        return None
    paths = sorted(PurePosixPath(folder.path).parts for folder in folders)
    is_nested = any(second[: len(first)] == first for first, second in pairwise(paths))
    if is_nested or len({folder.stored for folder in folders}) < len(folders):
        return None
    return tuple(folders)


def _are_paths(spellings: object) -> bool:
    return isinstance(spellings, dict) and all(
        isinstance(path, str) and _is_path(spelling) and _is_path(path)
        for spelling, path in spellings.items()
    )


def _is_path(text: str) -> bool:
    try:
        return b"\0" not in os.fsencode(text)
    except UnicodeEncodeError:
        return False
