"""Decoding of `aws-chunked` bodies."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import MalformedInput
from sandbox.formats.aws_chunked import AwsChunkedDecoder

TRAILER = b"x-amz-checksum-crc32:NhCmhg==\r\n"


def decoded(*pieces):
    decoder = AwsChunkedDecoder()
    content = b"".join(map(decoder.feed, pieces))
    return content, decoder.finish()


@given(st.lists(st.binary(min_size=1)), st.integers(1, 40), st.sampled_from([b"", b";sig=ab"]))
def test_content_does_not_depend_on_how_the_body_is_split(chunks, step, extension):
    body = b"".join(b"%x%s\r\n%s\r\n" % (len(chunk), extension, chunk) for chunk in chunks)
    body += b"0%s\r\n%s\r\n" % (extension, TRAILER)
    pieces = [body[at : at + step] for at in range(0, len(body), step)]
    assert decoded(*pieces) == (b"".join(chunks), {"x-amz-checksum-crc32": "NhCmhg=="})


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"5\r\nhel",
        b"5\r\nhello\r\n",
        b"5\r\nhello!\r\n0\r\n\r\n",
        b"-5\r\nhello\r\n0\r\n\r\n",
        b"0x5\r\nhello\r\n0\r\n\r\n",
        b"0\r\n" + TRAILER,
        b"0\r\n\r\nmore",
        b"0\r\n\r\n\r\n",
        b"0\r\nx-amz-acl:public-read\r\n\r\n",
        b"0\r\n" + TRAILER * 2 + b"\r\n",
        b"1;" + b"a" * 300 + b"\r\na\r\n0\r\n\r\n",
        b"1\r\na\r\n" * 20_000 + b"0\r\n\r\n",
    ],
    ids=lambda body: str(body[:30]),
)
def test_malformed_body_is_refused(body):
    with pytest.raises(MalformedInput):
        decoded(body)


@given(st.lists(st.sampled_from([b"0", b"2", b"\r\n", b"ab", b";", b":", b"\xff", TRAILER])))
def test_any_body_yields_content_or_our_error(pieces):
    with suppress(MalformedInput):
        assert len(decoded(*pieces)[0]) < sum(map(len, pieces))
