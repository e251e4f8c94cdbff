"""Sign an S3 request with AWS Signature Version 4, in its Authorization header.

The signature covers the method, the URL, the body's hash and every header that the agent chose, so
nobody on the path can turn the request into another one.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, Self

from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url

_ALGORITHM: Final = "AWS4-HMAC-SHA256"
# A slash, a comma or a space in the ID would change the meaning of the Authorization header.
_ACCESS_KEY: Final = re.compile(r"([A-Za-z0-9_.@+=-]+):([\x21-\x7e]+)")


@dataclass(frozen=True, slots=True)
class AccessKey:
    """An S3 access key. The vault stores it as `ID:SECRET`, so that both parts rotate together."""

    id: str
    secret: str = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `ID:SECRET`. Raises MalformedInput, which never quotes `text`."""
        found = _ACCESS_KEY.fullmatch(text)
        if found is None:
            raise MalformedInput("expected an S3 key as ACCESS_KEY_ID:SECRET_ACCESS_KEY")
        return cls(*found.groups())

    @classmethod
    def from_vault(cls, value: str) -> Self:
        """Parse the header value that `BucketGrant.binding` yields. Raises MalformedInput."""
        try:
            return cls.parse(base64.b64decode(value).decode("latin-1"))
        except ValueError:  # the secret was stored by hand, with another format
            return cls.parse("")


def signed_headers(
    key: AccessKey,
    region: str,
    method: str,
    url: Url,
    headers: Iterable[tuple[str, str]],
    *,
    body_hash: str,
    now_s: float,
) -> list[tuple[str, str]]:
    """Return `headers` with the date, the body's hash and the signature.

    `url` must be canonical, as `S3Request.url` is. `body_hash` is a SHA-256 in hexadecimal.
    """
    moment = datetime.fromtimestamp(now_s, UTC).strftime("%Y%m%dT%H%M%SZ")
    sent = [*headers, ("x-amz-content-sha256", body_hash), ("x-amz-date", moment)]
    signed = {name.lower(): " ".join(value.split()) for name, value in sent}
    signed["host"] = url.origin.partition("://")[2]
    names = ";".join(sorted(signed))
    lines = "".join(f"{name}:{signed[name]}\n" for name in sorted(signed))
    request = "\n".join((method, url.path, url.query, lines, names, body_hash))

    scope = f"{moment[:8]}/{region}/s3/aws4_request"
    text = "\n".join((_ALGORITHM, moment, scope, hashlib.sha256(request.encode()).hexdigest()))
    digest = f"AWS4{key.secret}".encode()
    for part in (*scope.split("/"), text):  # the scope derives the key that signs the text
        digest = hmac.digest(digest, part.encode(), "sha256")
    fields = f"Credential={key.id}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
    return [*sent, ("authorization", f"{_ALGORITHM} {fields}")]
