"""The file `backup.json`, in which a backup describes itself."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Self

from akshi_mesh.errors import UsageError
from identity.device_records import TIME_MS_MAX

FILE_NAME: Final = "backup.json"
FILE_BYTES_MAX: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class BackupContents:
    """What a backup says about itself. A thief may have written it, so `take` checks each type.

    Attributes:
        home: The path of the home that was backed up.
        without_database: The agents whose databases are missing from the backup.
    """

    home: str
    made_ms: int
    without_database: tuple[str, ...] = ()

    def write(self, folder: Path) -> Path:
        path = folder / FILE_NAME
        path.write_text(json.dumps(asdict(self)))
        return path

    @classmethod
    def take(cls, folder: Path) -> Self:
        """Read and delete the file in `folder`, which is an unpacked backup. Raises UsageError."""
        path = folder / FILE_NAME
        try:
            with path.open("rb") as file:
                fields = json.loads(file.read(FILE_BYTES_MAX))
            path.unlink()
        except (OSError, ValueError, RecursionError):
            fields = None
        match fields:
            case {"home": str(home), "made_ms": int(made_ms)} if 0 <= made_ms <= TIME_MS_MAX:
                busy = fields.get("without_database", [])
                if isinstance(busy, list) and "\0" not in home:
                    return cls(home, made_ms, tuple(map(str, busy)))
        raise UsageError(f"invalid backup: its {FILE_NAME} is missing or malformed")
