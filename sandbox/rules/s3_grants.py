"""The buckets that an agent may use: its [[agents.s3]] tables. Spec: docs/spec/services.md.

An access key signs requests, and is never sent. The vault, however, binds each secret to a URL at
which the node *does* send it. A key is therefore bound to a URL on a reserved host, which the gate
refuses to every request. That URL contains the server, the bucket and the prefix, so that editing
runtime.toml cannot put a stored key to another use.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import EndpointRule, Url, named_rules, segments
from sandbox.rules.names import NAME_PATTERN
from sandbox.rules.reserved_hosts import NATIVE_HOST, S3_KEYS_HOST
from sandbox.rules.secrets import BASE64, SecretBinding

SCHEME: Final = "s3://"
GRANTS_MAX: Final = 16  # per agent; each one takes one of the vault's 64 secrets
PREFIX_CHARS_MAX: Final = 256  # S3 allows 1,024 bytes for a whole key
BUCKET: Final = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_REGION: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
# Backslashes separate folders on Windows, and a server might decode an escape a second time.
_AMBIGUOUS: Final = re.compile(r"[\x00-\x1f\x7f\\]|%[0-9A-Fa-f]{2}")


def is_traversal(name: str) -> bool:
    """Return whether a server that keeps objects in files could read `name` as leaving a folder.

    Some servers strip spaces or `;parameters` from a segment before they resolve it.

    >>> is_traversal("a/.. /b"), is_traversal("a/.b/..c")
    (True, False)
    """
    parts = (part.partition(";")[0] for part in name.split("/"))
    has_dots = any("." in part and not part.strip(". ") for part in parts)
    return has_dots or _AMBIGUOUS.search(name) is not None


def is_plain_key(key: str) -> bool:
    """Return whether every server reads the key or key prefix `key` literally."""
    return not is_traversal(key) and "//" not in f"/{key}"


@dataclass(frozen=True, slots=True)
class BucketGrant:
    """An agent's access to the objects under one prefix of a bucket.

    Attributes:
        path: `s3://BUCKET/` or `s3://BUCKET/PREFIX/`.
        url: The origin of the S3 server.
        secret: The name of the access key in the vault.
    """

    path: str
    url: str
    region: str
    secret: str
    write: bool = False

    def __post_init__(self) -> None:
        check_path(self.path)
        try:
            url = Url.parse(self.url)
        except MalformedInput as malformed:
            raise MalformedInput(malformed.why, key="url") from malformed
        if url.origin != self.url:
            raise MalformedInput(f"expected only the server, as in {url.origin}", key="url")
        if f".{url.host}".endswith(f".{NATIVE_HOST}"):
            raise MalformedInput("this host is reserved for the node", key="url")
        if not _REGION.fullmatch(self.region):
            raise MalformedInput("expected a name such as eu-north-1", key="region")
        if not NAME_PATTERN.fullmatch(self.secret):
            raise MalformedInput("expected the name of a secret", key="secret")

    @property
    def bucket(self) -> str:
        return _split(self.path)[0]

    @property
    def prefix(self) -> str:
        """The start of every granted key. It is empty, or ends with a slash."""
        return _split(self.path)[1]

    @property
    def source(self) -> str:
        """The bucket's name in the rules of its agent, which has only one server."""
        return SCHEME + self.bucket

    @property
    def place(self) -> str:
        """The bucket's name in labels, which also reach agents that use other servers."""
        return f"{self.source} at {self.url}"

    @property
    def endpoint(self) -> EndpointRule:
        """The narrowest `http_fetch` permission that covers this grant."""
        methods = "DELETE,GET,HEAD,POST,PUT" if self.write else "GET,HEAD"
        return EndpointRule.parse(f"{methods} {self.url}/{self.bucket}/{quote(self.prefix)}")

    @property
    def key_url(self) -> Url:
        """The URL under which the vault has the access key. No request can reach it."""
        server = quote(self.url.replace("://", "/"), safe="/:")
        path = f"/{server}/{self.bucket}/{quote(self.prefix)}"
        return Url("https", S3_KEYS_HOST, 443, path.removesuffix("/"))

    def binding(self, agent: str) -> SecretBinding:
        """Return the vault's binding for the access key of `agent`.

        The value is `ID:SECRET`. With the format of Basic authentication, the scan for secrets also
        looks for the part after the colon.
        """
        return SecretBinding.parse(self.secret, str(self.key_url), agent=agent, format=BASE64)


def _split(path: str) -> tuple[str, str]:
    bucket, _, prefix = path.removeprefix(SCHEME).partition("/")
    return bucket, prefix


def check_path(path: str) -> None:
    """Raise MalformedInput unless `path` is `s3://BUCKET/` or `s3://BUCKET/PREFIX/`."""
    bucket, prefix = _split(path)
    if not (path.startswith(SCHEME) and BUCKET.fullmatch(bucket)):
        why = "expected s3://BUCKET/, with 3 to 63 lowercase letters, digits, dots or hyphens"
    elif "*" in prefix or not prefix.isprintable() or not is_plain_key(prefix):
        why = "a prefix must be printable, without *, //, \\, a %-escape, or a segment of dots"
    elif len(prefix) > PREFIX_CHARS_MAX:
        why = f"the prefix exceeds {PREFIX_CHARS_MAX} characters"
    elif not path.endswith("/"):
        why = f"a prefix must end with a slash, as in {path}/"
    else:
        return
    raise MalformedInput(why, key="path")


def check_grants(grants: Sequence[BucketGrant]) -> None:
    """Raise MalformedInput unless one agent can have all of `grants`."""
    if len(grants) > GRANTS_MAX:
        raise MalformedInput(f"an agent can have at most {GRANTS_MAX} S3 prefixes")
    if len({grant.path for grant in grants}) < len(grants):
        raise MalformedInput("a path appears twice")
    if len({(grant.url, grant.region) for grant in grants}) > 1:
        raise MalformedInput(
            "all of an agent's buckets need the same URL and region, because its libraries get "
            f"only one; it already uses {grants[0].url} in {grants[0].region}"
        )


def is_for_s3(
    grants: Sequence[BucketGrant], endpoints: Iterable[EndpointRule], url: Url, method: str
) -> bool:
    """Return whether the rules for S3 decide on a request, instead of the agent's `endpoints`.

    A bucket without a grant stays reachable, unsigned, through an ordinary endpoint.
    """
    buckets = {grant.bucket for grant in grants if grant.url == url.origin}
    if not buckets:
        return False
    return segments(url.path)[0] in buckets or not named_rules(endpoints, url, method)
