"""The [blobs] section of runtime.toml."""

from dataclasses import dataclass
from typing import Annotated, Final

from identity.cbor import Between

QUOTA_MB_DEFAULT: Final = 256


@dataclass(frozen=True, slots=True)
class BlobsConfig:
    """[blobs]: how many MiB of attachments and results each sender and agent may store."""

    # At least the size of one message, and at most the node's total.
    #: The MiB of attachments and large results to store [per sender and per
    #: agent](../spec/blobs.md#quotas-and-retention).
    quota_mb: Annotated[int, Between(128, 4_096)] = QUOTA_MB_DEFAULT


SECTIONS: Final = {"blobs": BlobsConfig}
