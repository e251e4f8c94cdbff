"""The [audit] section of runtime.toml, which limits the size of the audit log."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.section import Fits
from sync.keep import Keep

_A_SIZE: Final = Fits(
    lambda keep: keep.size_bytes,
    'a size such as "1GB"; to limit by age, use [identity] audit_retention_days',
)


@dataclass(frozen=True, slots=True)
class AuditConfig:
    """[audit]: the size of the audit log."""

    #: Above this size, the oldest [exported records are deleted](operation.md#audit-retention).
    keep: Annotated[Keep | None, _A_SIZE] = None


SECTIONS: Final = {"audit": AuditConfig}
