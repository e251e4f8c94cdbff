"""The file `backup.json`, which holds the metadata of a backup."""

import hashlib
import json
import os
import re
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from pathlib import Path, PurePosixPath
from typing import Final, Self, TypeGuard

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
            return cls._parse(fields, folder)
        except (OSError, ValueError, RecursionError) as failure:
            why = f"invalid backup: its {FILE_NAME} is missing or malformed"
            raise UsageError(why) from failure

    @classmethod
    def _parse(cls, fields: object, unpacked: Path) -> Self:
        match fields:
            case {"home": str(home), "made_ms": int(made_ms), **optional}:
                agents = optional.get("without_database", [])
                saved = _parse_folders(optional.get("folders", []), unpacked)
                spellings = optional.get("spellings", {})
                is_valid = _is_path(home) and 0 <= made_ms <= TIME_MS_MAX
                if is_valid and isinstance(agents, list) and _are_paths(spellings):
                    return cls(home, made_ms, tuple(map(str, agents)), saved, spellings)
        raise ValueError("a field is missing or invalid")


def _parse_folders(listed: object, unpacked: Path) -> tuple[SavedFolder, ...]:
    if not isinstance(listed, list) or len(listed) > FOLDERS_MAX:
        raise ValueError(f"expected a list of up to {FOLDERS_MAX} folders")
    folders: list[SavedFolder] = []
    for fields in listed:
        match fields:
            case {"path": str(path), "stored": str(stored)}:
                folders.append(SavedFolder(path, stored))
            case _:
                raise ValueError("a folder is malformed")
    if not all(folder.is_valid and (unpacked / folder.stored).is_dir() for folder in folders):
        raise ValueError("a folder is invalid or missing")
    paths = sorted(PurePosixPath(folder.path).parts for folder in folders)
    is_nested = any(second[: len(first)] == first for first, second in pairwise(paths))
    if is_nested or len({folder.stored for folder in folders}) < len(folders):
        raise ValueError("a folder is repeated or nested")
    return tuple(folders)


def _are_paths(spellings: object) -> TypeGuard[dict[str, str]]:
    return isinstance(spellings, dict) and all(
        isinstance(path, str) and _is_path(spelling) and _is_path(path)
        for spelling, path in spellings.items()
    )


def _is_path(text: str) -> bool:
    try:
        return b"\0" not in os.fsencode(text)
    except UnicodeEncodeError:
        return False
