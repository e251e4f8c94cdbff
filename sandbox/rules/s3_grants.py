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
from urllib.parse import quote, unquote_to_bytes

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
_SERVER_PATH: Final = re.compile(r"/|(?:/[A-Za-z0-9_.~-]+)+")
_PERCENT_ESCAPE: Final = re.compile(r"%[0-9A-Fa-f]{2}")
_AMBIGUOUS: Final = re.compile(r"[\x00-\x1f\x7f\\]")  # backslashes separate folders on Windows
_FOLDER_SEPARATOR: Final = re.compile(r"[/\\]")
_SEGMENT_END: Final = re.compile(r"[;?#\x00]")  # a server may ignore the rest of the segment
_DOTS_AND_BLANKS: Final = ".+" + "".join(map(chr, range(0x21)))  # a form writes a space as +
_OVERLONG_UTF8: Final = re.compile(r"[\xc0\xc1][\x80-\xbf]|\xe0[\x80-\x9f]|\xf0[\x80-\x8f]")
_DECODINGS_MAX: Final = 8  # a URL inside a partition's name needs two


def is_traversal(name: str) -> bool:
    """Return whether a server that keeps objects in files could read `name` as leaving a folder.

    A server or its proxy might decode a name more than once. Decoding never removes a dot or a
    separator, so a segment of dots that appears at any stage is still there after the last one.

    >>> is_traversal("a/.. /b"), is_traversal("a/%252e./b"), is_traversal("a%20b/.c/..d")
    (True, True, False)
    """
    decoded = _fully_decoded(name)
    if decoded is None or _AMBIGUOUS.search(name):
        return True
    parts = (_SEGMENT_END.split(part, 1)[0] for part in _FOLDER_SEPARATOR.split(decoded))
    has_dots = any("." in part and not part.strip(_DOTS_AND_BLANKS) for part in parts)
    return has_dots or _OVERLONG_UTF8.search(decoded) is not None


def is_plain_key(key: str) -> bool:
    """Return whether every server keeps the key or key prefix `key` in its folder."""
    if is_traversal(key) or "//" in key:
        return False
    return not (_fully_decoded(key) or "").startswith(("/", "\\"))


def _fully_decoded(name: str) -> str | None:
    """Decode `name` until it has no escape left, and return its bytes as Latin-1.

    Return None if that takes too many rounds.
    """
    encoded = name.encode()
    for _ in range(_DECODINGS_MAX):
        decoded = unquote_to_bytes(encoded)
        if decoded == encoded:
            return decoded.decode("latin-1")
        encoded = decoded
    return None


@dataclass(frozen=True, slots=True)
class BucketGrant:
    """An agent's access to the objects under one prefix of a bucket."""

    #: `s3://BUCKET/` or `s3://BUCKET/PREFIX/`, with the final slash.
    path: str
    #: The server's origin, and any path above its buckets. It may be a private address.
    url: str
    #: The region in the signature.
    region: str
    #: The key's name in the vault. Store it again if `path` or `url` changes.
    secret: str
    #: Also allow put, delete and multipart uploads.
    write: bool = False

    def __post_init__(self) -> None:
        check_path(self.path)
        try:
            url = Url.parse(self.url)
        except MalformedInput as malformed:
            raise MalformedInput(malformed.why, key="url") from malformed
        is_canonical = self.url == url.origin + url.path.removesuffix("/")
        has_bucket = url.path.endswith(f"/{self.bucket}")
        if has_bucket or not (is_canonical and _SERVER_PATH.fullmatch(url.path)):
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
        scheme, _, place = self.url.partition("://")
        # No bucket starts with an underscore, so the server's path cannot be taken for one.
        server = quote(f"{scheme}/{place.replace('/', '/_')}", safe="/:")
        path = f"/{server}/{self.bucket}/{quote(self.prefix)}"
        return Url("https", S3_KEYS_HOST, 443, path.removesuffix("/"))

    def segments_of(self, url: Url) -> tuple[str, ...]:
        """Return the bucket and the key's segments in `url`, or nothing if it is elsewhere."""
        place = url.origin + url.path
        if not f"{place}/".startswith(f"{self.url}/"):
            return ()
        return segments(place.removeprefix(self.url) or "/")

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
    elif _PERCENT_ESCAPE.search(prefix):  # a server that decodes twice would use another folder
        why = "a prefix cannot contain a %-escape; grant the folder above it"
    elif "*" in prefix or not prefix.isprintable() or not is_plain_key(prefix):
        why = "a prefix must be printable, without *, //, \\, or a segment of dots"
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
    named = {parts[0] for grant in grants if (parts := grant.segments_of(url))}
    if not named:
        return False
    is_granted = any(grant.bucket in named for grant in grants)
    return is_granted or not named_rules(endpoints, url, method)
