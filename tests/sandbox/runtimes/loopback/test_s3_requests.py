"""S3 requests of a native agent, through the real proxy, gate and client to a scripted server."""

import base64
import gzip
import re
import ssl
from urllib.parse import quote
from xml.etree import ElementTree

import pytest
import trio
import trio.testing

from sandbox.gate import BEGUN
from sandbox.ports import RememberedAnswer
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import LabelRules
from sandbox.rules.s3_grants import BucketGrant
from sandbox.runtimes.native.loopback import s3
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.loopback.server import LOOPBACK, WebRequest
from tests.akshi_mesh.http.world import OK, answer, hang_up, saying, serving
from tests.sandbox.fakes import spec
from tests.sandbox.runtimes.loopback.s3_proxy import (
    ASKS,
    BOTO,
    CHUNKED,
    SECRET,
    ask,
    bucket_at,
    in_chunks,
)


async def test_get_is_signed_by_the_node_and_needs_no_approval():
    partial = answer(b"te", "Content-Range: bytes 0-1/3", status="206 Partial Content")
    headers = BOTO | {"x-amz-checksum-mode": "ENABLED", "Range": "bytes=0-1"}
    async with serving(saying(partial)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "GET /prices/2027/a", headers=headers)
    assert (response.status, response.body, proxy.owner.questions) == (206, b"te", [])
    assert re.search(r"AKIATEST/\d{8}/eu-north-1/s3/.*;range;", server.headers["authorization"])
    assert not re.search(rb"placeholder|20000101|UNSIGNED|" + SECRET.encode(), server.requests[0])
    assert proxy.warnings == []


@pytest.mark.parametrize(
    "line", ["GET /other/a", "GET /prices/2026/a", "PUT /prices/2027/a", "GET /prices/2027/../a"]
)
async def test_refusal_is_an_s3_error_and_nothing_is_sent(line):
    async with serving(saying(OK)) as server, bucket_at(server, write=False) as proxy:
        response = await ask(proxy, line)
    assert re.search(rb"<Code>(AccessDenied|InvalidRequest)</Code><Message>akshi: ", response.body)
    assert server.connections == 0


async def test_list_continues_only_with_the_token_that_the_server_issued():
    page = answer(b"<R><NextContinuationToken>2027/a&amp;b</NextContinuationToken></R>")
    line = "GET /prices?prefix=2027/&continuation-token="
    async with serving(saying(page)) as server, bucket_at(server) as proxy:
        token = ElementTree.fromstring((await ask(proxy, line)).body)[0].text
        assert (await ask(proxy, line + quote(token))).status == 200
        assert (await ask(proxy, f"{line}2026/")).status == 403
    assert len(server.requests) == 2
    assert "?continuation-token=2027%2Fa%26b&prefix=2027%2F " in server.lines[0]


async def test_refused_head_is_explained_in_the_log():
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        assert (await ask(proxy, "HEAD /prices/2026/a")).status == 403
        assert (await ask(proxy, "HEAD /prices/2027")).status == 404
    assert (server.connections, len(proxy.warnings)) == (0, 1)
    assert "s3://prices/2027/" in proxy.warnings[0]


@pytest.mark.parametrize("pair", ["", SECRET], ids=["missing", "without_id"])
async def test_request_without_a_usable_key_is_refused_before_approval(pair):
    async with serving(saying(OK)) as server, bucket_at(server, pair=pair, **ASKS) as proxy:
        response = await ask(proxy, "GET /prices/2027/a")
    assert (response.status, server.connections, proxy.owner.questions) == (403, 0, [])
    assert b"akshi-node " in response.body
    assert SECRET.encode() not in response.body


@pytest.mark.parametrize(
    ("line", "status"),
    [
        ("GET /prices/2027/a", "403 Forbidden"),
        ("GET /prices/2027/a", "307 Temporary Redirect"),
        ("POST /prices/2027/a?uploadId=1", "200 OK"),
    ],
)
async def test_error_has_only_its_status_and_code(line, status):
    echo = b"<Error><Code>SignatureDoesNotMatch</Code><Bytes>41 4b ECHO</Bytes></Error>"
    said = answer(echo, "Location: /prices/2027/ECHO", "ETag: ECHO", status=status)
    async with serving(saying(said)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, line)
    assert (response.status, len(server.requests)) == (int(status[:3]), 1)
    assert b"<Code>SignatureDoesNotMatch</Code>" in response.body
    assert "ECHO" not in f"{response.body} {response.getheaders()}"


async def test_object_that_looks_like_an_error_or_is_compressed_arrives_unchanged():
    error = b"<Error><Code>Mine</Code><More/></Error>"
    packed = gzip.compress(b"tea")
    answers = (answer(error, "X-Echo: 1"), answer(packed, "Content-Encoding: gzip"))
    async with serving(saying(*answers)) as server, bucket_at(server) as proxy:
        first = await ask(proxy, "GET /prices/2027/a")
        second = await ask(proxy, "GET /prices/2027/b")
    assert (first.body, first.getheader("x-echo")) == (error, None)
    assert (second.body, second.getheader("content-encoding")) == (packed, "gzip")


async def test_object_with_a_secret_is_refused_instead_of_altered():
    said = answer(f"key={SECRET}".encode())
    async with serving(saying(said)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "GET /prices/2027/a")
    assert response.status == 403
    assert b"secret" in response.body


async def test_chunked_body_is_decoded_before_approval_and_signed_after_it():
    async with serving(saying(OK)) as server, bucket_at(server, **ASKS) as proxy:
        await ask(proxy, "PUT /prices/2027/a", in_chunks(b"hel", b"lo"), CHUNKED)
    assert base64.b64decode(proxy.owner.shown["body_base64"]) == b"hello"
    assert not re.search(rb"(?i)x-amz-date|AWS4", proxy.owner.questions[0].request)
    assert proxy.owner.questions[0].subject.secret_names == ("key",)
    assert server.requests[0].endswith(b"\r\n\r\nhello")
    assert server.headers["x-amz-checksum-crc32"] == "NhCmhg=="
    assert "content-encoding" not in server.headers


async def test_secret_that_is_split_between_chunks_is_found():
    body = in_chunks(SECRET[:9].encode(), SECRET[9:].encode())
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "PUT /prices/2027/a", body, CHUNKED)
    assert (response.status, server.connections) == (403, 0)
    assert b"contains the secret" in response.body


async def test_incomplete_chunked_body_is_not_sent():
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "PUT /prices/2027/a", b"5\r\nhel", CHUNKED)
    assert (response.status, server.connections) == (400, 0)


@pytest.mark.parametrize(
    "header",
    [
        {"Content-Encoding": "br"},
        {"Content-Encoding": "identity"},
        {"Content-Disposition": "a" * 5_000},
        {"Content-Disposition": b"Pr\xfcf"},
        {"x_amz_acl": "public-read"},
    ],
)
async def test_object_is_not_stored_without_a_header_that_describes_it(header):
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "PUT /prices/2027/a", b"tea", header)
    assert (response.status, server.connections) == (400, 0)


async def test_upload_above_the_limit_is_refused_before_it_is_read():
    headers = CHUNKED | {"X-Amz-Decoded-Content-Length": str((1 << 30) + 1)}
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        assert b"1024 MiB" in (await ask(proxy, "PUT /prices/2027/a", b"", headers)).body


async def test_download_above_the_limit_has_a_known_outcome():
    head = b"HTTP/1.1 200 OK\r\nContent-Length: 2000000000\r\n\r\n"
    async with serving(saying(head)) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "GET /prices/2027/a")
    assert (response.status, b"1024 MiB" in response.body) == (400, True)


async def test_get_whose_response_is_lost_has_a_status_that_clients_retry():
    async with serving(hang_up) as server, bucket_at(server) as proxy:
        assert (await ask(proxy, "GET /prices/2027/a")).status == 503


async def test_put_whose_response_is_lost_has_a_status_that_clients_do_not_retry():
    async with serving(hang_up) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "PUT /prices/2027/a", b"tea")
    assert (response.status, len(server.requests)) == (424, 1)
    assert b"<Code>OutcomeUnknown</Code>" in response.body


@pytest.mark.parametrize(("was_cut_off", "status"), [(False, 200), (True, 424)])
async def test_put_is_not_repeated_by_a_retry_with_another_date_and_id(was_cut_off, status):
    later = BOTO | {"X-Amz-Date": "20000101T000001Z", "amz-sdk-invocation-id": "2"}
    async with serving(saying(OK)) as server:
        async with bucket_at(server) as proxy:
            await ask(proxy, "PUT /prices/2027/a", b"tea")
        memory = proxy.node.state.calls
        for key, stored in memory.items() if was_cut_off else ():
            memory[key] = RememberedAnswer(stored.request_hash, BEGUN)
        async with bucket_at(server, node=proxy.node) as proxy:
            response = await ask(proxy, "PUT /prices/2027/a", b"tea", later)
    assert (response.status, len(server.requests)) == (status, 1)


DESCRIBING = {
    "x-amz-meta-made_by": "a",
    "x-amz-meta-empty": "",
    "content-disposition": "attachment; filename=Prüf.pdf; city=Città",
}


async def test_headers_that_describe_an_object_pass_in_both_directions():
    lines = [f"{name}: {value}".encode().decode("latin-1") for name, value in DESCRIBING.items()]
    owned = {"x-amz-acl": "bucket-owner-full-control", "x-amz-expected-bucket-owner": "1"}
    headers = {name: value.encode() for name, value in (DESCRIBING | owned).items()}
    async with serving(saying(answer(b"", *lines))) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "PUT /prices/2027/a", b"tea", headers)
    assert server.headers.items() >= (DESCRIBING | owned).items()
    returned = {name: response.getheader(name).encode("latin-1").decode() for name in DESCRIBING}
    assert (returned, proxy.owner.questions) == (DESCRIBING, [])


@pytest.mark.parametrize("name", ["x-amz-tagging", "x-amz-server-side-encryption-aws-kms-key-id"])
async def test_tags_and_kms_key_need_approval(name):
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        await ask(proxy, "PUT /prices/2027/a", b"tea", {name: "a=b"})
    assert proxy.owner.shown["headers"][name] == server.headers[name] == "a=b"


async def test_secret_in_a_partition_or_in_metadata_is_not_sent():
    async with serving(saying(OK)) as server, bucket_at(server) as proxy:
        key = await ask(proxy, f"PUT /prices/2027/a%2520{SECRET}", b"tea")
        header = await ask(proxy, "PUT /prices/2027/a", b"", {"x-amz-meta-a_b": SECRET})
    assert (key.status, header.status, server.connections) == (403, 403, 0)


@pytest.mark.parametrize(
    ("code", "shown"),
    [
        ("KMS.DisabledException", "KMS.DisabledException"),
        ("KMS.KMSInvalidStateException", "KMS.KMSInvalidStateException"),
        ("XMinioStorageFull", "XMinioStorageFull"),
        ("AKIATEST", "400"),
        ("AKIAIOSFODNNSEXAMPLE.Denied", "400"),
    ],
)
async def test_error_code_is_passed_on_unless_it_could_be_a_key(code, shown):
    said = answer(f"<Error><Code>{code}</Code></Error>".encode(), status="400 Bad Request")
    async with serving(saying(said)) as server, bucket_at(server) as proxy:
        assert f"<Code>{shown}</Code>".encode() in (await ask(proxy, "GET /prices/2027/a")).body


@pytest.mark.parametrize(
    ("url", "rule", "expected"),
    [
        ("https://prices.s3.example/v1/2027/a?b", "public web", "/v1/prices/2027/a?b"),
        ("https://prices.s3.example/v1?prefix=2027/", "a.example", "/v1/prices?prefix=2027/"),
        ("https://other.s3.example/v1/a", "a.example", "/v1/other/a"),
        ("https://other.s3.example/v1/a", "public web", None),
        ("https://prices.s3.example/v1/a", "prices.s3.example", None),
        ("https://prices.s3.example/v12/a", "a.example", None),
        ("https://prices.a.example/v1/a", "a.example", None),
        ("http://prices.s3.example/v1/a", "a.example", None),
    ],
)
def test_bucket_in_the_host_name_moves_to_the_path(url, rule, expected):
    grant = BucketGrant("s3://prices/2027/", "https://s3.example/v1", "eu-north-1", "key")
    rules = (EndpointRule.parse(rule),)
    agent = spec(tier=2, command=("program",), endpoints=rules, s3=(grant,), labels=LabelRules())
    scheme, _, host, target = url.split("/", 3)
    request = WebRequest(scheme[:-1], host, 443 if "s" in scheme else 80, "GET", f"/{target}")
    moved = s3.in_path_style(agent, request).url
    assert moved == (f"https://s3.example{expected}" if expected else url)


@pytest.mark.parametrize("host", ["localhost", LOOPBACK])
async def test_certificate_for_loopback_has_both_of_its_names(host):
    authority = Authority("quoter")
    near, far = trio.testing.memory_stream_pair()
    trusting = ssl.create_default_context(cadata=authority.pem)
    client = trio.SSLStream(near, trusting, server_hostname=host)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            trio.SSLStream(far, authority.context(LOOPBACK), server_side=True).do_handshake
        )
        await client.do_handshake()
    assert ("DNS", "localhost") in client.getpeercert()["subjectAltName"]
