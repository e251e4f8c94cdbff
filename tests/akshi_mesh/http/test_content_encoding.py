"""Bodies whose Content-Encoding is not an ordinary compression of the transfer."""

import base64
import gzip
import random

import pytest

from sandbox.errors import FaultCode
from tests.akshi_mesh.http.world import OneSecret, answer, order_for, refused, saying, serving, told

TOKEN = "s3cr3t-token-of-the-owner-0123456789"
GZIP = "Content-Encoding: gzip"
CONTENT = b"the files of a tar archive"
ARCHIVE = gzip.compress(CONTENT, mtime=0)
FILLER = random.Random(1).randbytes(150_000).hex().encode()


class Sink:
    received = b""

    async def begin(self, status, headers):
        pass

    async def write(self, piece):
        self.received += piece


def body_of(response):
    if "body" in response:
        return response["body"].encode()
    return base64.b64decode(response["body_base64"])


@pytest.mark.parametrize(
    ("path", "content_type", "sent", "expected"),
    [
        ("/src-1.0.tar.gz", "text/plain", ARCHIVE, ARCHIVE),
        ("/src.TGZ?signature=1", "application/x-tar", ARCHIVE, ARCHIVE),
        ("/download", "application/gzip; x=1", ARCHIVE, ARCHIVE),
        ("/download", "application/x-tar", ARCHIVE, ARCHIVE),
        ("/dump.gz", "application/octet-stream", ARCHIVE, ARCHIVE),
        ("/compressed-twice.tar.gz", "application/gzip", gzip.compress(ARCHIVE, mtime=0), ARCHIVE),
        ("/src.tar", "application/x-tar", ARCHIVE, CONTENT),
        ("/data.json.gz", "application/json", ARCHIVE, CONTENT),
        ("/page", "application/octet-stream", ARCHIVE, CONTENT),
        ("/page", "text/html", ARCHIVE + b"\r\n", CONTENT),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
@pytest.mark.parametrize("is_streamed", [False, True])
async def test_gzip_label_is_decompressed_unless_it_belongs_to_an_archive(
    path, content_type, sent, expected, is_streamed, fetcher_for
):
    sink = Sink() if is_streamed else None
    async with serving(saying(answer(sent, GZIP, f"Content-Type: {content_type}"))) as server:
        response = await told(fetcher_for(), order_for(server.url + path, sink=sink))
    assert (sink.received if sink else body_of(response)) == expected


async def test_decoded_gzip_file_has_its_secrets_redacted(fetcher_for):
    async with serving(
        saying(answer(gzip.compress(TOKEN.encode()), GZIP, "Content-Type: application/json"))
    ) as server:
        order = order_for(f"{server.url}/a.json.gz")
        response = await told(fetcher_for(OneSecret(TOKEN, server.url)), order)
    assert response["body"] == "[redacted]"


@pytest.mark.parametrize(
    ("label", "sent"), [("UTF-8", CONTENT), ("aws-chunked", CONTENT), ("gzip,aws-chunked", ARCHIVE)]
)
async def test_label_that_is_not_a_compression_is_ignored(label, sent, fetcher_for):
    async with serving(saying(answer(sent, f"Content-Encoding: {label}"))) as server:
        assert body_of(await told(fetcher_for(), order_for(server.url))) == CONTENT


async def test_large_archive_streams_unchanged_while_it_is_scanned(fetcher_for):
    archive = gzip.compress(FILLER) + gzip.compress(bytes(1 << 20))
    sink = Sink()
    async with serving(saying(answer(archive, GZIP))) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url))
        await told(fetcher, order_for(f"{server.url}/a.tar.gz", sink=sink))
    assert sink.received == archive


async def test_archive_size_limit_applies_to_the_stored_bytes(fetcher_for):
    archive = gzip.compress(bytes(2 << 20))
    async with serving(saying(answer(archive, GZIP))) as server:
        assert body_of(await told(fetcher_for(), order_for(f"{server.url}/a.tgz"))) == archive


@pytest.mark.parametrize("offset", [0, 131_060, len(FILLER)])
async def test_archive_with_a_secret_is_refused_before_any_of_the_secret_is_sent(
    offset, fetcher_for
):
    before = gzip.compress(FILLER[:offset])
    archive = (
        before + gzip.compress(TOKEN[:30].encode()) + gzip.compress(TOKEN[30:].encode() + FILLER)
    )
    sink = Sink()
    async with serving(saying(answer(archive, GZIP))) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url))
        failure = await refused(fetcher, order_for(f"{server.url}/a.tar.gz", sink=sink))
    assert failure.code is FaultCode.UNKNOWN
    assert "contains a secret" in failure.why
    assert before.startswith(sink.received)


async def test_archive_with_a_secret_in_its_gzip_header_is_refused(fetcher_for):
    named = ARCHIVE[:3] + b"\x08" + ARCHIVE[4:10] + TOKEN.encode() + b"\0" + ARCHIVE[10:]
    async with serving(saying(answer(named, GZIP))) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url))
        failure = await refused(fetcher, order_for(f"{server.url}/a.tar.gz"))
    assert "contains a secret" in failure.why
