"""The [backups] section of runtime.toml."""

from dataclasses import dataclass
from typing import Annotated, Final

from identity.cbor import Between

QUOTA_MB_DEFAULT: Final = 5_000  # five times what the kept copies of a ten-year-old home take
FILES_QUOTA_MB_DEFAULT: Final = 50_000  # about 15,000 photos


@dataclass(frozen=True, slots=True)
class BackupsConfig:
    """Limits on the copies, and their files, that this node holds for each other device."""

    #: The space for each device's [sealed copies](../howto/operation.md#keep-automatic-copies) on
    #: this node.
    quota_mb: Annotated[int, Between(0, 1_000_000_000)] = QUOTA_MB_DEFAULT
    #: The additional space for [the files in them](journals.md#files-in-backups), with their lists.
    files_quota_mb: Annotated[int, Between(0, 1_000_000_000)] = FILES_QUOTA_MB_DEFAULT


SECTIONS: Final = {"backups": BackupsConfig}
