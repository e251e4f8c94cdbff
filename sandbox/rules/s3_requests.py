"""Recognize an S3 request, so that the node knows what it signs. Spec: docs/spec/services.md.

An access key can do far more than a request's path suggests. `PUT /bucket?policy` publishes a
bucket, and the header `x-amz-copy-source` reads another one. A list of dangerous requests would
never be complete, so `_SHAPES` lists the harmless ones: an operation is a method, the parameters
that select it, and those that it may also have. Everything else is refused.

Servers also disagree on how to read a URL: some resolve `..`, merge slashes, take the last of two
parameters, or read `+` as a space. So the agent's URL is never forwarded. It is decoded and
checked, and a new URL is built from the checked parts, with every special character escaped.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import takewhile
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, quote

from sandbox.errors import MalformedInput
from sandbox.formats.s3_deletes import BatchDelete
from sandbox.formats.stored_body import INLINE_BYTES_MAX
from sandbox.rules.endpoint import ObjectUrl, Url
from sandbox.rules.s3_grants import SCHEME, BucketGrant, is_plain_key, is_traversal


class S3Refusal(MalformedInput):
    """The node does not sign this request. The message is for the agent."""


class S3Operation(Enum):
    GET = auto()  # includes the HEAD method
    LIST = auto()
    HEAD_BUCKET = auto()
    PUT = auto()
    DELETE = auto()
    BATCH_DELETE = auto()
    CREATE_UPLOAD = auto()
    UPLOAD_PART = auto()
    LIST_PARTS = auto()
    COMPLETE_UPLOAD = auto()
    ABORT_UPLOAD = auto()


_READ_HEADERS: Final = re.compile(
    r"accept|content-type|range|if-(?:none-)?match|if-(?:un)?modified-since|x-amz-checksum-mode"
    r"|x-amz-expected-bucket-owner"
)
# MinIO unpacks an archive with the metadata `snowball-auto-extract`, under the archive's own names.
_WRITE_HEADERS: Final = re.compile(
    r"accept|cache-control|content-(?:disposition|language|type)|expires|if-(?:none-)?match"
    r"|x-amz-meta-(?!(?:snowball|minio)[^a-z0-9]).+|x-amz-mp-object-size|x-amz-storage-class"
    r"|x-amz-server-side-encryption|content-md5|x-amz-sdk-checksum-algorithm"
    r"|x-amz-checksum-(?:algorithm|type|crc32|crc32c|crc64nvme|sha1|sha256)"
    r"|x-amz-expected-bucket-owner|x-amz-server-side-encryption-bucket-key-enabled"
)
# A bucket's policy can publish or expire an object by its tags, and a KMS key may be a stranger's.
RISKY_HEADERS: Final = frozenset({"x-amz-tagging", "x-amz-server-side-encryption-aws-kms-key-id"})
_OWNERS_ACL: Final = ("x-amz-acl", "bucket-owner-full-control")
_UPLOAD_ID: Final = re.compile(r"[A-Za-z0-9_+=~-][A-Za-z0-9_+=~./-]*")
_NUMBER: Final = re.compile(r"[0-9]{1,9}")
_NUMBERS: Final = frozenset({"list-type", "max-keys", "max-parts", "part-number-marker"})
_POSITIONS: Final = ("marker", "start-after")  # the keys after which a list starts
_LIST_OPTIONS: Final = frozenset(
    {"prefix", "delimiter", "encoding-type", "list-type", "max-keys", "continuation-token"}
).union(_POSITIONS)
_IGNORED: Final = "x-id"  # some SDKs name the operation in this parameter, which servers ignore


class _Shape(NamedTuple):
    operation: S3Operation
    method: str
    has_key: bool
    verb: str  # the first word of the allow rule; all but GET need `write`
    required: frozenset[str] = frozenset()
    optional: frozenset[str] = frozenset()

    def fits(self, method: str, parameters: Mapping[str, str]) -> bool:
        allowed = self.required | self.optional
        return method == self.method and self.required <= parameters.keys() <= allowed


_UPLOAD: Final = frozenset({"uploadId"})
_PART: Final = frozenset({"partNumber"})
_PAGE: Final = frozenset({"max-parts", "part-number-marker"})
_SHAPES: Final = (
    _Shape(S3Operation.GET, "GET", has_key=True, verb="GET", optional=_PART),
    _Shape(S3Operation.GET, "HEAD", has_key=True, verb="GET", optional=_PART),
    _Shape(S3Operation.LIST, "GET", has_key=False, verb="GET", optional=_LIST_OPTIONS),
    _Shape(S3Operation.HEAD_BUCKET, "HEAD", has_key=False, verb="GET"),
    _Shape(S3Operation.PUT, "PUT", has_key=True, verb="PUT"),
    _Shape(S3Operation.DELETE, "DELETE", has_key=True, verb="DELETE"),
    _Shape(S3Operation.BATCH_DELETE, "POST", False, "DELETE", frozenset({"delete"})),
    _Shape(S3Operation.CREATE_UPLOAD, "POST", True, "PUT", frozenset({"uploads"})),
    _Shape(S3Operation.UPLOAD_PART, "PUT", True, "PUT", _UPLOAD | _PART),
    _Shape(S3Operation.LIST_PARTS, "GET", True, "PUT", _UPLOAD, _PAGE),
    _Shape(S3Operation.COMPLETE_UPLOAD, "POST", True, "PUT", _UPLOAD),
    _Shape(S3Operation.ABORT_UPLOAD, "DELETE", True, "PUT", _UPLOAD),
)


@dataclass(frozen=True, slots=True)
class S3Request:
    """A request that `grant` allows.

    Attributes:
        verb: GET, PUT or DELETE. Every step of a multipart upload counts as PUT.
        key: The object's key, the prefix of a list, or the folder that has all keys of a batch.
        url: The URL to send, in the canonical form that a signature covers.
        batch: What to send in place of the agent's body, if this is a batch delete.
    """

    grant: BucketGrant
    operation: S3Operation
    verb: str
    key: str
    url: Url
    batch: BatchDelete | None = None

    @property
    def target(self) -> str:
        return f"{self.grant.source}/{self.key}"

    @property
    def scope(self) -> str:
        """The allow rule that covers this request, such as `GET s3://price-lists`."""
        return f"{self.verb} {self.grant.source}"

    @property
    def is_answered_locally(self) -> bool:
        """Whether this is a HEAD for the prefix without its slash, which gets a 404.

        pyarrow asks whether a folder is an object before it lists the folder, and gives up on a
        403. That key is outside the prefix, so the server is not asked.
        """
        return self.operation is S3Operation.GET and not self.key.startswith(self.grant.prefix)

    @property
    def permission_urls(self) -> tuple[Url, ...]:
        """The URLs that the `http_fetch` permission of the task's sender must cover.

        Permissions match whole segments, but a list of `2027` returns `2027-private/` too. A list
        therefore counts as its prefix up to the last slash.
        """
        if self.batch is not None:
            return tuple(_url_of(self.grant, key) for key in self.batch.keys)
        if self.operation is S3Operation.LIST:
            key = _folder_of(self.key)
        else:
            key = self.key or self.grant.prefix
        return (_url_of(self.grant, key),)


def recognize(
    grants: Sequence[BucketGrant],
    url: Url,
    method: str,
    headers: Iterable[tuple[str, str]],
    *,
    has_body: bool,
    body: bytes = b"",
) -> S3Request:
    """Return what a path-style S3 request does, or raise S3Refusal unless `grants` allow that.

    `body` is empty if the body is too large for a host call.
    """
    at_server = [grant for grant in grants if grant.segments_of(url)]
    bucket, *parts = at_server[0].segments_of(url) if at_server else ("", url.path[1:])
    key = "/".join(parts)
    parameters = _parameters_of(url.query)
    shape = _shape_of(method, parameters, has_key=bool(key))
    _check_headers(shape, headers)
    _check_values(parameters)
    if has_body and method == "DELETE":
        raise S3Refusal("an S3 DELETE request cannot have a body")
    name = parameters.get("prefix", key)
    in_bucket = [grant for grant in at_server if grant.bucket == bucket]
    batch = None
    if shape.operation is S3Operation.BATCH_DELETE:
        batch = _batch_of(body, in_bucket)
        shared = takewhile(lambda chars: len(set(chars)) == 1, zip(*batch.keys, strict=False))
        name = _folder_of("".join(chars[0] for chars in shared))
    names = batch.keys if batch else (name,)
    if "%2f" in url.path.lower() or not all(map(is_plain_key, names)):
        raise S3Refusal(
            "an S3 key cannot contain //, a backslash, a control character, or a segment of "
            "dots, even one that is %-escaped"
        )
    _check_positions(name, parameters)
    is_for_bucket = shape.operation is S3Operation.HEAD_BUCKET  # only shows that the bucket exists
    covering = [grant for grant in in_bucket if is_for_bucket or name.startswith(grant.prefix)]
    if not covering and method == "HEAD":
        covering = [grant for grant in in_bucket if grant.prefix == f"{key}/"]
    if not covering:
        granted = ", ".join(grant.path for grant in grants) or "nothing"
        which = "any one of " if batch else ""
        why = f"the request is outside {which}the agent's S3 prefixes; it may use {granted}"
        raise S3Refusal(why)
    allowing = [grant for grant in covering if grant.write or shape.verb == "GET"]
    if not allowing:
        raise S3Refusal(f"{covering[0].path} is read-only for this agent; allow it with --write")
    grant = max(allowing, key=lambda grant: len(grant.prefix))
    query = "&".join(f"{word}={quote(parameters[word], safe='')}" for word in sorted(parameters))
    return S3Request(grant, shape.operation, shape.verb, name, _url_of(grant, key, query), batch)


def scope_of_target(target: str, url: Url, method: str) -> str:
    """Return `S3Request.scope` for a request that awaits approval, or "" if it is not for S3.

    `target` is what the gate resolved. Raises S3Refusal for a request that it cannot have allowed.
    """
    if not target.startswith(SCHEME):
        return ""
    bucket = target.removeprefix(SCHEME).partition("/")[0]
    parameters = _parameters_of(url.query)
    for shape in _SHAPES:  # no verb depends on whether the path has a key
        if shape.fits(method, parameters):
            return f"{shape.verb} {SCHEME}{bucket}"
    raise S3Refusal(f"the node does not sign this {method} request")


def _url_of(grant: BucketGrant, key: str, query: str = "") -> Url:
    bucket = ObjectUrl.parse(f"{grant.url}/{grant.bucket}")
    return replace(bucket, path=f"{bucket.path}/{quote(key)}" if key else bucket.path, query=query)


def _batch_of(body: bytes, grants: Sequence[BucketGrant]) -> BatchDelete:
    if not body:
        size = f"{INLINE_BYTES_MAX >> 10} KiB"
        raise S3Refusal(f"a batch delete needs a body of at most {size}; send fewer keys at once")
    try:
        batch = BatchDelete.parse(body)
    except MalformedInput as malformed:
        raise S3Refusal(malformed.why) from malformed
    # To empty a folder, s3fs also deletes its name without the slash. For a granted prefix, that
    # key is out of reach, and absent as far as the agent can tell (see `is_answered_locally`).
    prefixes = tuple(grant.prefix for grant in grants)
    keys = [key for key in batch.keys if key.startswith(prefixes) or f"{key}/" not in prefixes]
    return replace(batch, keys=tuple(keys)) if keys else batch


def _folder_of(prefix: str) -> str:
    return prefix[: prefix.rfind("/") + 1]


def _check_positions(prefix: str, parameters: Mapping[str, str]) -> None:
    """Refuse a list that starts in another folder, which some servers would list instead."""
    for position in filter(None, map(parameters.get, _POSITIONS)):
        if not (position.startswith(_folder_of(prefix)) and is_plain_key(position)):
            raise S3Refusal("the list's marker or start-after is outside the folder of its prefix")


def _parameters_of(query: str) -> dict[str, str]:
    try:
        pairs = parse_qsl(query, keep_blank_values=True, errors="strict")
    except UnicodeDecodeError as failure:
        raise S3Refusal("the query of an S3 request must be UTF-8") from failure
    parameters = dict(pairs)
    if len(parameters) < len(pairs):
        raise S3Refusal("a query parameter of the S3 request occurs twice")
    parameters.pop(_IGNORED, None)
    return parameters


def _shape_of(method: str, parameters: Mapping[str, str], *, has_key: bool) -> _Shape:
    for shape in _SHAPES:
        if shape.fits(method, parameters) and shape.has_key == has_key:
            return shape
    subject = "an object" if has_key else "a bucket"
    named = f" with ?{'&'.join(parameters)[:100]}" if parameters else ""
    raise S3Refusal(
        f"the node does not sign {method} of {subject}{named}; it signs get, head, list, put, "
        "delete, and multipart uploads"
    )


def _check_headers(shape: _Shape, headers: Iterable[tuple[str, str]]) -> None:
    allowed = _READ_HEADERS if shape.verb == "GET" else _WRITE_HEADERS
    for header, value in headers:
        name = header.lower()
        describes_object = name in RISKY_HEADERS or (name, value) == _OWNERS_ACL
        if not (allowed.fullmatch(name) or (describes_object and shape.verb == "PUT")):
            raise S3Refusal(f"the node does not sign this S3 request with {name}: {value[:64]}")


def _check_values(parameters: Mapping[str, str]) -> None:
    """Refuse values that could leave a folder. Some servers use each of them in a file's path."""
    for name, value in parameters.items():
        if name == "uploadId":
            is_valid = _UPLOAD_ID.fullmatch(value) is not None
        elif name in _NUMBERS | _PART:
            is_valid = _NUMBER.fullmatch(value) is not None
        else:
            is_valid = True
        if not is_valid or is_traversal(value):
            raise S3Refusal(f"the node does not sign an S3 request with this value of {name}")
