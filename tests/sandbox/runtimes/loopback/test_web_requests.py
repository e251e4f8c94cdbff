"""A native agent's request has the result of the same request sent directly to the server."""

import gzip
import io
import re
import zlib

import pytest

from identity.trust import Capability
from sandbox.formats import compressed_body
from sandbox.ports import RememberedAnswer
from sandbox.rules.approvals import ApprovalRule
from tests.akshi_mesh.http.world import OK, OneSecret, answer, saying, serving
from tests.sandbox.runtimes.loopback.web_proxy import proxy_to, request

SECRET = b"sk-0123456789abcdefghij"
ORDER = b'{"order": "tea", "amount": 2}'
GZIP = {"Content-Encoding": "gzip"}
PLACEHOLDER = {"X-Api-Key": "unused"}
ASKS = {"approval": {Capability.HTTP_FETCH: ApprovalRule("always")}}


def named_gzip(data, name):
    file = io.BytesIO()
    with gzip.GzipFile(name, "wb", fileobj=file) as packed:
        packed.write(data)
    return file.getvalue()


def with_wrong_checksum(packed):
    return packed[:-8] + bytes(4) + packed[-4:]


def upload_of(server):
    """Return the encoding and the body of the last request that `server` received."""
    return server.headers.get("content-encoding"), server.requests[-1].partition(b"\r\n\r\n")[2]


def api_key(server):
    return OneSecret(SECRET.decode(), server.url, "X-Api-Key")


@pytest.mark.parametrize(
    "framing",
    [
        "Content-Length: 5000000000\r\n",
        "Content-Length: 0\r\n",
        "Transfer-Encoding: chunked\r\n",
        "",
    ],
)
async def test_head_has_the_length_that_the_server_sent(framing):
    head = f"HTTP/1.1 200 OK\r\n{framing}\r\n".encode()
    async with serving(saying(head)) as server, proxy_to(server) as proxy:
        direct = await request(server, "HEAD")
        proxied = await request(proxy, "HEAD")
    assert proxied.status == 200
    assert proxied.getheader("content-length") == direct.getheader("content-length")


async def test_head_has_no_length_if_it_is_a_secret():
    async with serving(
        saying(b"HTTP/1.1 200 OK\r\nContent-Length: 7351902846135\r\n\r\n")
    ) as server:
        async with proxy_to(server, secrets=OneSecret("7351902846135", server.url)) as proxy:
            response = await request(proxy, "HEAD")
    assert (response.status, response.getheader("content-length")) == (200, None)


async def test_head_that_release_0_10_stored_replays_with_the_length_that_the_program_saw():
    async with serving(saying(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n")) as server:
        async with proxy_to(server) as proxy:
            await request(proxy, "HEAD")
        memory = proxy.node.state.calls
        ((key, stored),) = memory.items()
        old_result = b'o{"status":200,"headers":{},"body":"","url":""}'
        memory[key] = RememberedAnswer(stored.request_hash, old_result)
        async with proxy_to(server, node=proxy.node) as proxy:
            assert (await request(proxy, "HEAD")).getheader("content-length") == "0"
    assert len(server.requests) == 1


@pytest.mark.parametrize("settings", [{}, ASKS], ids=["free", "approved"])
@pytest.mark.parametrize(
    ("encoding", "body"),
    [
        ("gzip", gzip.compress(ORDER)),
        ("gzip", named_gzip(ORDER, "order.json")),
        ("gzip", gzip.compress(ORDER[:9]) + gzip.compress(ORDER[9:])),
        ("gzip", b""),
        ("x-gzip", gzip.compress(b"\xff\0")),
        ("deflate", zlib.compress(ORDER)),
        ("deflate", zlib.compress(ORDER, wbits=-15)),
    ],
    ids=["gzip", "named", "members", "empty", "binary", "zlib", "raw"],
)
async def test_compressed_upload_arrives_as_it_was_sent(encoding, body, settings):
    async with serving(saying(OK)) as server, proxy_to(server, **settings) as proxy:
        await request(server, "POST", body, {"Content-Encoding": encoding})
        direct = upload_of(server)
        assert (await request(proxy, "POST", body, {"Content-Encoding": encoding})).status == 200
    assert (len(server.requests), upload_of(server)) == (2, direct)
    assert proxy.node.said == []


@pytest.mark.parametrize(("status", "encoding"), [("307 Again", "gzip"), ("303 See", None)])
async def test_encoding_follows_its_body_through_a_redirect(status, encoding):
    async with serving(saying(OK)) as second:
        redirect = answer(b"", f"Location: {second.url}/", status=status)
        async with serving(saying(redirect)) as first:
            rules = (f"private redirects {server.url}" for server in (first, second))
            async with proxy_to(first, *rules) as proxy:
                await request(proxy, "POST", gzip.compress(ORDER), GZIP)
    assert upload_of(second)[0] == encoding


@pytest.mark.parametrize("settings", [{}, ASKS], ids=["free", "approved"])
@pytest.mark.parametrize(
    "body",
    [
        gzip.compress(ORDER * 9 + SECRET),
        gzip.compress(bytes(3 * compressed_body.PIECE_BYTES - 5) + SECRET),
        b"".join(gzip.compress(bytes([byte])) for byte in SECRET),
        named_gzip(ORDER, SECRET.decode()),
        gzip.compress(ORDER) + SECRET,
        gzip.compress(ORDER * 9 + SECRET) + b"more",
        gzip.compress(ORDER * 9 + SECRET)[:-8],
        with_wrong_checksum(gzip.compress(ORDER * 9 + SECRET)),
    ],
    ids=["plain", "far", "members", "name", "trailer", "trailed", "cut", "checksum"],
)
async def test_compressed_upload_with_a_secret_is_refused(body, settings):
    async with serving(saying(OK)) as server:
        async with proxy_to(server, secrets=api_key(server), **settings) as proxy:
            response = await request(proxy, "POST", body, GZIP)
    assert (response.status, server.requests) == (403, [])
    assert not any(SECRET in question.request for question in proxy.owner.questions)


async def test_approval_shows_each_member_and_its_header():
    body = named_gzip(b"DELETE FROM t", "a note") + gzip.compress(b" WHERE id = 1")
    async with serving(saying(OK)) as server, proxy_to(server, **ASKS) as proxy:
        await request(proxy, "POST", body, GZIP)
    assert proxy.owner.shown["decompressed"] == [
        {"file_name": "a note", "body": "DELETE FROM t"},
        {"body": " WHERE id = 1"},
    ]


@pytest.mark.parametrize(
    ("encoding", "body", "settings"),
    [
        ("br", b"\x0b\x01\x80tea\x03", {}),
        ("gzip, gzip", gzip.compress(gzip.compress(ORDER)), {}),
        ("gzip", ORDER, {}),
        ("gzip", gzip.compress(ORDER) + b"more", {}),
        ("gzip", gzip.compress(ORDER) + b"more", ASKS),
        ("gzip", with_wrong_checksum(gzip.compress(ORDER)), ASKS),
        ("gzip", gzip.compress(bytes(2 << 20)), {}),
        ("gzip", gzip.compress(b" " * 20_000 + ORDER), ASKS),
    ],
    ids=["br", "twice", "plain", "trailed", "trailed-asked", "checksum", "bomb", "unshown"],
)
async def test_upload_that_cannot_be_checked_loses_its_encoding_with_a_log_line(
    encoding, body, settings, monkeypatch
):
    monkeypatch.setattr(compressed_body, "CONTENT_BYTES_MAX", 1 << 20)
    async with serving(saying(OK)) as server, proxy_to(server, **settings) as proxy:
        assert (await request(proxy, "POST", body, {"Content-Encoding": encoding})).status == 200
    assert upload_of(server) == (None, body)
    (line,) = proxy.node.said
    assert "without its Content-Encoding" in line


async def test_upload_that_release_0_10_sent_without_its_encoding_is_replayed():
    body = gzip.compress(ORDER)
    async with serving(saying(answer(b"order 1"), answer(b"order 2"))) as server:
        async with proxy_to(server) as proxy:
            await request(proxy, "POST", body)  # the host call that 0.10 made of the upload
        async with proxy_to(server, node=proxy.node) as proxy:
            assert (await request(proxy, "POST", body, GZIP)).body == b"order 1"
    assert len(server.requests) == 1


@pytest.mark.parametrize(
    ("risks", "headers", "is_asked"),
    [
        ({}, PLACEHOLDER, False),
        ({"http_fetch.headers.*": "high"}, PLACEHOLDER, False),
        ({"http_fetch.headers.x-api-key": "high"}, PLACEHOLDER, True),
        ({}, PLACEHOLDER | {"X-Data": "private"}, True),
    ],
)
async def test_replaced_header_needs_no_approval(risks, headers, is_asked):
    async with serving(saying(OK)) as server:
        async with proxy_to(server, secrets=api_key(server), risks=risks) as proxy:
            await request(proxy, "GET", headers=headers)
    assert bool(proxy.owner.questions) is is_asked
    assert server.headers["x-api-key"] == f"Bearer {SECRET.decode()}"


@pytest.mark.parametrize(
    "header",
    ["amz-sdk-invocation-id", "amz-sdk-request", "x-amzn-trace-id", "x-hf-download-counter"],
)
async def test_tracing_header_is_dropped(header):
    async with serving(saying(OK)) as server:
        async with proxy_to(server) as proxy:
            await request(proxy, "GET", headers={header: "1"})
    assert (header in server.headers, bool(proxy.owner.questions)) == (False, False)


async def test_request_of_boto3_is_replayed_with_another_id_and_order_of_features():
    async with serving(saying(answer(b"first"), answer(b"second"))) as server:
        node = None
        for features in ("b,Z", "Z,b"):
            headers = {"amz-sdk-invocation-id": features, "User-Agent": f"Boto3/1 m/{features}"}
            async with proxy_to(server, node=node) as proxy:
                assert (await request(proxy, "POST", ORDER, headers)).body == b"first"
            node = proxy.node


async def test_log_names_each_dropped_credential_once_and_without_its_value():
    headers = {"Authorization": "Bearer mine", "Cookie": "session=mine"}
    async with serving(saying(OK, answer(b"", "Set-Cookie: session=mine"))) as server:
        async with proxy_to(server) as proxy:
            for _ in range(2):
                assert (await request(proxy, "GET", headers=headers)).getheader(
                    "set-cookie"
                ) is None
    assert b"mine" not in b"".join(server.requests)
    said = f"{proxy.warnings} {proxy.node.said}"
    assert re.findall(r"drops the header (\S+)", said) == ["Authorization", "Cookie", "Set-Cookie"]
    assert "mine" not in said


async def test_header_that_no_secret_replaces_is_rated_and_sent():
    elsewhere = OneSecret(SECRET.decode(), "https://example.org", "X-Api-Key")
    async with serving(saying(OK)) as server:
        async with proxy_to(server, secrets=elsewhere) as proxy:
            await request(proxy, "GET", headers=PLACEHOLDER)
    assert (len(proxy.owner.questions), server.headers["x-api-key"]) == (1, "unused")


async def test_replaced_header_is_not_sent_after_a_redirect():
    async with serving(saying(answer(b"", "Location: /next", status="302 Found"), OK)) as server:
        rule = f"private redirects {server.url}"
        async with proxy_to(server, rule, secrets=api_key(server)) as proxy:
            assert (await request(proxy, "GET", headers=PLACEHOLDER)).body == b"ok"
    assert server.lines[0] == "GET /next HTTP/1.1"
    assert "x-api-key" not in server.headers


async def test_post_that_was_stored_with_its_placeholder_is_not_repeated():
    async with serving(saying(answer(b"order 1"), answer(b"order 2"))) as server:
        async with proxy_to(server) as proxy:
            await request(proxy, "POST", ORDER, PLACEHOLDER)
        async with proxy_to(server, node=proxy.node, secrets=api_key(server)) as proxy:
            assert (await request(proxy, "POST", ORDER, PLACEHOLDER)).body == b"order 1"
    assert len(server.requests) == 1
