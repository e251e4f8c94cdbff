"""The [backups] section of runtime.toml."""

from dataclasses import dataclass
from typing import Annotated, Final

from identity.cbor import Between

QUOTA_MB_DEFAULT: Final = 5_000  # five times what the kept copies of a ten-year-old home take


@dataclass(frozen=True, slots=True)
class BackupsConfig:
    """`quota_mb` limits the copies that this node holds for each of the owner's other devices."""

    quota_mb: Annotated[int, Between(0, 1_000_000_000)] = QUOTA_MB_DEFAULT


SECTIONS: Final = {"backups": BackupsConfig}
