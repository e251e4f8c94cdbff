"""The operations that let an agent use a prefix of an S3 bucket, and take that away."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api.permissions import RightsTaken
from akshi_mesh.features.agents.api.timeouts import INSTALL_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


@dataclass(frozen=True, slots=True)
class BucketGiven:
    """A prefix of an S3 bucket that was added to an agent in the configuration file `file`.

    Attributes:
        secret: the name of the access key in the vault.
        is_revoked: whether that secret is still revoked, so that no request will be signed.
        can_list: whether the server let the key list the prefix. Writing is never tried.
        bucket_rules: the label rules without which some requests to the bucket need approval.
        needed_rules: the label rules that the agent lacks to combine the bucket with a database.
    """

    agent: str
    path: str
    url: str
    region: str
    write: bool
    secret: str
    is_revoked: bool
    can_list: bool
    bucket_rules: tuple[str, ...]
    needed_rules: tuple[str, ...]
    file: str


operations = Operations("agents")


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def allow_bucket(
    agents: StoppedAgents,
    agent: str,
    path: str,
    key: str,
    *,
    url: str | None = None,
    region: str | None = None,
    write: bool = False,
) -> BucketGiven:
    """Let an agent read the objects under ``s3://BUCKET/PREFIX/``, if the server accepts the key.

    `key` has the form ``ACCESS_KEY_ID:SECRET_ACCESS_KEY``, and is stored in the vault for this
    agent only. `url` and `region` default to those of the agent's other buckets. With `write`, the
    agent may also put and delete objects there.
    """
    from akshi_mesh.features.agents.changes import buckets

    terms = buckets.BucketTerms(path, url, region, write)
    return await buckets.allow(agents.local, agent, terms, key)


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def deny_bucket(
    agents: StoppedAgents, agent: str, path: str, *, write: bool = False
) -> RightsTaken:
    """Remove ``s3://BUCKET/PREFIX/`` and its key from an agent, or with `write` make it read-only.

    The change also applies to running tasks.
    """
    from akshi_mesh.features.agents.changes import buckets

    return await agents.local.run(buckets.deny, agent, path, write=write)
