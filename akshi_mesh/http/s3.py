"""The steps of `Fetcher` that are specific to a signed S3 request, and the trial of a new key."""

import hashlib
import time
from contextlib import closing, suppress
from typing import Final
from urllib.parse import quote

import trio

from akshi_mesh.http.client import (
    Headers,
    HttpClient,
    HttpResponse,
    RequestContext,
    StreamedBody,
    unusable,
)
from sandbox.capabilities.http_fetch import OutboundRequest
from sandbox.capabilities.s3_fetch import access_key
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats import stored_body
from sandbox.pacing.rate import settle
from sandbox.ports import SecretsPort
from sandbox.rules import s3_responses, s3_tokens
from sandbox.rules.endpoint import Url
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.s3_requests import S3Operation
from sandbox.rules.s3_signatures import AccessKey, signed_headers
from sandbox.rules.secrets import Redactor

# S3 sends spaces while it completes a large upload, and then a few hundred bytes of XML.
RESULT_BYTES_MAX: Final = 256 << 10
LIST_BYTES_MAX: Final = 8 << 20  # a page has 1,000 keys of up to 3 KiB, or 10,000 on SeaweedFS
BATCH_BYTES_MAX: Final = 2 << 20  # the keys of a request, each with an error
TRIAL_S: Final = 30
# A smaller object takes well under a second on a slow link, and its refusal can be an S3 error.
FOLLOWED_BYTES_MIN: Final = 128 << 10
_NOT_MODIFIED: Final = 304
_WITHHELD: Final = "the S3 server refused the request; only its status and code are passed on"


async def try_key(grant: BucketGrant, key: AccessKey) -> str:
    """List one object under the prefix. Return "" if that works, and otherwise the error's code.

    Raises:
        PortRefused: the server could not be reached, or did not answer.
    """
    query = f"list-type=2&max-keys=1&prefix={quote(grant.prefix, safe='')}"
    url = Url.parse(f"{grant.url}/{grant.bucket}?{query}")
    body_hash = hashlib.sha256().hexdigest()
    with trio.move_on_after(TRIAL_S), closing(HttpClient()) as client, client.share.charged():
        async with client.connection(url, is_private=True) as connection:
            headers = signed_headers(
                key, grant.region, "GET", url, (), body_hash=body_hash, now_s=time.time()
            )
            response = await connection.ask(
                "GET", url, headers, context=RequestContext(), bytes_max=RESULT_BYTES_MAX
            )
            body = await response.read()
        if response.status == 200 and b"<ListBucketResult" in body:
            return ""
        return s3_responses.code_of(body) or f"with status {response.status}, and not as S3 does"
    raise ActFailed(FaultCode.UNAVAILABLE, f"no answer within {TRIAL_S} s")


async def hash_of(body: bytes | StreamedBody) -> str:
    """Return the SHA-256 of a request body, without blocking the event loop."""
    digest = hashlib.sha256()
    for chunk in body.chunks() if isinstance(body, StreamedBody) else [body]:
        digest.update(chunk)
        await settle()
    return digest.hexdigest()


def url_to_send(request: OutboundRequest, secrets: SecretsPort) -> Url:
    """Return the URL that the server gets. Raises PortRefused for a forged continuation token."""
    if request.s3 is None:
        return request.url
    key = access_key(secrets, request.agent, request.s3.grant, is_used=False)
    return s3_tokens.url_for_server(request.s3, key)


async def short_answer(
    response: HttpResponse, request: OutboundRequest, secrets: SecretsPort
) -> tuple[Headers, bytes] | None:
    """Read an error, a list or the result of a write, and return the agent's headers and body.

    Return None for an object, which the caller reads like any other response.
    """
    assert request.s3 is not None, "this is an S3 request"
    method = request.method
    is_list = request.s3.operation is S3Operation.LIST
    has_failed = response.status >= 300 and response.status != _NOT_MODIFIED
    if not (has_failed or is_list) and method in ("GET", "HEAD"):
        response.headers = s3_responses.object_headers(response.headers)
        if method == "GET" and _declared_bytes(response) > (bytes_max := bytes_max_of(request)):
            why = f"{stored_body.too_large(bytes_max)}, with Range"
            raise ActFailed(FaultCode.INVALID, f"the object is {why}")
        return None
    response.bytes_max = LIST_BYTES_MAX if is_list else RESULT_BYTES_MAX
    if request.s3.batch is not None:
        response.bytes_max = BATCH_BYTES_MAX
    body = await response.read()
    if request.s3.batch is not None and not has_failed:
        with suppress(MalformedInput):  # S3 may send an error with status 200
            return s3_responses.XML_HEADERS, s3_responses.batch_result(body)
        if not s3_responses.is_error(body):
            raise unusable("not the result of a batch delete")
    if has_failed or s3_responses.is_error(body):
        code = s3_responses.code_of(body) or str(response.status)
        return s3_responses.XML_HEADERS, s3_responses.error_body(code, _WITHHELD)
    if is_list:
        key = access_key(secrets, request.agent, request.s3.grant, is_used=False)
        body = s3_tokens.with_sealed_token(body, request.s3, key)
    return s3_responses.object_headers(response.headers), body


def bytes_max_of(request: OutboundRequest) -> int:
    """Return the size limit of a response. A guest that cannot follow it needs it in memory."""
    return stored_body.OBJECT_BYTES_MAX if request.on_download else stored_body.BYTES_MAX


def is_followed(response: HttpResponse, request: OutboundRequest) -> bool:
    """Return whether the agent gets an object while it arrives.

    That needs a declared length, by which the agent's client notices an incomplete body.
    """
    return request.on_download is not None and _declared_bytes(response) >= FOLLOWED_BYTES_MIN


def _declared_bytes(response: HttpResponse) -> int:
    lengths = (value for name, value in response.headers if name.lower() == "content-length")
    return int(next(lengths, 0))  # h11 has validated it


def refuse_redacted(redactor: Redactor) -> None:
    """Raise if `redactor` has changed an object.

    A redacted object would fail its checksum, and a redacted range would silently shift the rest
    of a downloaded file.
    """
    if redactor.hits:
        why = "the response is an S3 object or list that contains one of the node's secrets"
        raise ActFailed(FaultCode.NOT_ALLOWED, why)


def stored_encoding(redactor: Redactor, headers: Headers) -> dict[str, str]:
    """Return the Content-Encoding of an object, whose bytes are passed on as they were stored."""
    found = [value for name, value in headers if name.lower() == "content-encoding"]
    return {"content-encoding": redactor.text(", ".join(found))} if found else {}
