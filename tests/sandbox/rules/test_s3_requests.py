"""The node signs only the S3 requests that it recognizes, and only inside a granted prefix."""

import posixpath
import random
import re
from dataclasses import replace
from urllib.parse import parse_qs, quote, unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import METHODS, ObjectUrl
from sandbox.rules.s3_grants import PREFIX_CHARS_MAX, BucketGrant, check_path, is_for_s3
from sandbox.rules.s3_requests import S3Operation, S3Refusal, recognize

ORIGIN = "https://s3.example"
READ = BucketGrant("s3://prices/2027/", ORIGIN, "eu-north-1", "key")
WRITE = replace(READ, write=True)
WHOLE = replace(READ, path="s3://prices/")


def recognized(line, grants=(WRITE,), headers=None, *, has_body=False):
    method, target = line.split(" ")
    pairs = tuple((headers or {}).items())
    return recognize(grants, ObjectUrl.parse(ORIGIN + target), method, pairs, has_body=has_body)


READS = {
    "GET /prices/2027/tea.csv": S3Operation.GET,
    "GET /prices/2027/tea.csv?partNumber=1&x-id=GetObject": S3Operation.GET,
    "HEAD /prices/2027/": S3Operation.GET,
    "GET /prices?list-type=2&prefix=2027%2F&delimiter=%2F&encoding-type=url": S3Operation.LIST,
    "GET /prices/?prefix=2027/t&marker=2027/tea&max-keys=2": S3Operation.LIST,
    "GET /prices?list-type=2&prefix=2027/&continuation-token=a//b%2B%3D": S3Operation.LIST,
    "HEAD /prices": S3Operation.HEAD_BUCKET,
}
WRITES = {
    "PUT /prices/2027/tea.csv": S3Operation.PUT,
    "DELETE /prices/2027/tea.csv": S3Operation.DELETE,
    "POST /prices/2027/big?uploads": S3Operation.CREATE_UPLOAD,
    "PUT /prices/2027/big?uploadId=u&partNumber=2": S3Operation.UPLOAD_PART,
    "POST /prices/2027/big?uploadId=u": S3Operation.COMPLETE_UPLOAD,
    "DELETE /prices/2027/big?uploadId=u": S3Operation.ABORT_UPLOAD,
    "GET /prices/2027/big?uploadId=u&max-parts=5": S3Operation.LIST_PARTS,
}


@pytest.mark.parametrize(("line", "operation"), READS.items())
def test_read_is_recognized_without_write(line, operation):
    request = recognized(line, [READ])
    assert (request.operation, request.scope) == (operation, "GET s3://prices")
    assert not request.is_answered_locally


@pytest.mark.parametrize(("line", "operation"), WRITES.items())
def test_write_is_recognized_only_with_write(line, operation):
    request = recognized(line)
    verb = "DELETE" if operation is S3Operation.DELETE else "PUT"
    assert (request.operation, request.scope) == (operation, f"{verb} s3://prices")
    with pytest.raises(S3Refusal, match="read-only"):
        recognized(line, [READ])


@pytest.mark.parametrize(
    "line",
    [
        "GET /",
        "GET /other/2027/tea.csv",
        "HEAD /other",
        "GET /prices-2/2027/tea.csv",
        "GET /prices/2026/tea.csv",
        "HEAD /prices/2026",
        "GET /prices/2027-private/pay.csv",
        "GET /prices/2027",
        "PUT /prices/2027",
        "GET /prices",
        "GET /prices?list-type=2&prefix=2027",
        "GET /prices?prefix=",
        "GET /prices?prefix=2027/&marker=2026/",
        "GET /prices?prefix=2027/tea/&marker=2027/pay/",
        "GET /prices?prefix=2027/&marker=2027//2026/",
        "GET /prices?prefix=2027/&start-after=2027-private/",
    ],
)
def test_request_outside_the_prefix_is_refused(line):
    with pytest.raises(S3Refusal, match="outside"):
        recognized(line)


@pytest.mark.parametrize(
    ("line", "grants", "reason"),
    [
        ("GET /other/a", [READ], "it may use s3://prices/2027/"),
        ("GET /other/a", [], "it may use nothing"),
        ("PUT /a", [], "outside the agent's S3 prefixes"),
        ("PUT /prices", [WRITE], "does not sign PUT of a bucket;"),
        ("PUT /prices/2027/a?acl", [WRITE], r"does not sign PUT of an object with \?acl;"),
    ],
)
def test_refusal_explains_itself(line, grants, reason):
    with pytest.raises(S3Refusal, match=reason):
        recognized(line, grants)


@pytest.mark.parametrize("query", ["?prefix=2027/&max-keys=-1", "/2027/a?partNumber=first"])
def test_number_must_be_digits(query):
    with pytest.raises(S3Refusal, match="this value"):
        recognized(f"GET /prices{query}")


def test_prefix_has_a_length_limit():
    check_path(f"s3://prices/{'a' * (PREFIX_CHARS_MAX - 1)}/")
    with pytest.raises(MalformedInput, match="exceeds"):
        check_path(f"s3://prices/{'a' * PREFIX_CHARS_MAX}/")


def test_stored_key_keeps_its_place_in_the_vault():
    assert str(READ.key_url) == "https://s3.akshi.internal/https/s3.example/prices/2027"


@pytest.mark.parametrize(
    "line",
    [
        "GET /prices/2027//tea.csv",
        "GET /prices//2027/tea.csv",
        "GET /prices/2027/@a%2Fb",
        "GET /prices/2027/@a%2fb",
        "GET /prices/2027/..%20/pay.csv",
        "GET /prices/2027/.../pay.csv",
        "GET /prices?prefix=2027/../",
        "GET /prices?prefix=2027/..",
        "GET /prices?prefix=2027/..;x/",
        "GET /prices?prefix=2027//",
        "GET /prices?prefix=2027/..%5C",
        "GET /prices?prefix=2027/%00",
        "GET /prices?prefix=2027/%252e%252e/",
        "GET /prices/2027/%252e%252E/pay.csv",
        "GET /prices/2027/a%252F..%25255C..%252Fpay.csv",
        "GET /prices/2027/%25%2532%2565%252e/pay.csv",
        "GET /prices/2027/..%2500",
        "GET /prices/2027/..%253F",
        "GET /prices/2027/%25c0%25ae%25c0%25ae/pay.csv",
        f"GET /prices/2027/%{'25' * 20}41",
        "GET /prices?prefix=2027/%ff",
        "GET /prices?prefix=2027/&marker=2027/../",
        "GET /prices?prefix=2027/&continuation-token=2027/../a",
        "DELETE /prices/2027/big?uploadId=../../2026",
        "DELETE /prices/2027/big?uploadId=",
        "DELETE /prices/2027/big?uploadId=/",
        "PUT /prices/2027/big?uploadId=u&partNumber=../1",
    ],
)
def test_name_that_a_server_could_resolve_elsewhere_is_refused(line):
    with pytest.raises(S3Refusal):
        recognized(line)


@pytest.mark.parametrize(
    "line",
    [
        "PUT /prices",
        "DELETE /prices",
        "PUT /prices?policy",
        "GET /prices?policy&prefix=2027/",
        "GET /prices?versions&prefix=2027/",
        "GET /prices?uploads&prefix=2027/",
        "POST /prices?delete",
        "POST /prices",
        "GET /prices?prefix=2027/&prefix=",
        "GET /prices?prefix=2027/&%70refix=2027/",
        "GET /prices?prefix=2027/&Prefix=",
        "GET /prices/2027/a?versionId=1",
        "DELETE /prices/2027/a?versionId=1",
        "PUT /prices/2027/a?acl",
        "PUT /prices/2027/a?retention",
        "PUT /prices/2027/a?partNumber=1",
        "PUT /prices/2027/a?uploadId=u",
        "POST /prices/2027/a",
        "POST /prices/2027/a?uploads&uploadId=u",
        "POST /prices/2027/a?select",
        "PATCH /prices/2027/a",
        "GET /prices/2027/a?X-Amz-Signature=1",
    ],
)
@pytest.mark.parametrize("grant", [WRITE, replace(WHOLE, write=True)])
def test_other_operation_is_refused(line, grant):
    with pytest.raises(S3Refusal):
        recognized(line, [grant])


@pytest.mark.parametrize(
    "header",
    [
        *("X-Amz-Copy-Source", "x-amz-acl", "x-amz-grant-read", "x-amz-object-lock-mode"),
        *("x-amz-bypass-governance-retention", "x-amz-meta-minio_x", "x-amz-security-token"),
        *("x-amz-website-redirect-location", "x-amz-content-sha256", "x-amz-date", "x-amz-trailer"),
        *("x-amz-rename-source", "x-amz-meta-snowball-auto-extract", "seaweed-x", "range"),
    ],
)
def test_header_outside_the_allowlist_is_refused(header):
    with pytest.raises(S3Refusal, match=header.lower()):
        recognized("PUT /prices/2027/a", headers={header: "1"})


def test_each_operation_has_its_own_headers():
    sent = {"Content-Type": "text/csv", "x-amz-meta-By": "a", "x-amz-checksum-crc32": "AAAAAA=="}
    assert recognized("PUT /prices/2027/a", headers=sent, has_body=True)
    assert recognized("GET /prices/2027/a", headers={"Range": "bytes=0-9"})
    with pytest.raises(S3Refusal):
        recognized("GET /prices/2027/a", headers={"x-amz-meta-by": "a"})


def test_delete_with_a_body_is_refused():
    with pytest.raises(S3Refusal, match="body"):
        recognized("DELETE /prices/2027/a", has_body=True)


def test_head_of_the_prefix_without_its_slash_is_answered_locally():
    assert recognized("HEAD /prices/2027").is_answered_locally
    assert not recognized("HEAD /prices/2027", [READ, WHOLE]).is_answered_locally
    assert not recognized("HEAD /prices", [WHOLE]).is_answered_locally


def test_request_is_rebuilt_from_what_was_checked():
    request = recognized("GET /%70rices/2027/a+b%20%c3%a9;v=1?x-id=GetObject")
    assert request.url.target == "/prices/2027/a%2Bb%20%C3%A9%3Bv%3D1"
    assert request.target == "s3://prices/2027/a+b é;v=1"
    listing = recognized("GET /prices/?prefix=2027/a+b;acl=&&delimiter=/")
    assert listing.url.target == "/prices?delimiter=%2F&prefix=2027%2Fa%20b%3Bacl%3D"


@pytest.mark.parametrize(
    ("line", "grant", "path"),
    [
        ("GET /prices?prefix=2027/tea", READ, "/prices/2027/"),
        ("GET /prices?prefix=2027", WHOLE, "/prices"),
        ("GET /prices/2027/tea", READ, "/prices/2027/tea"),
        ("HEAD /prices", READ, "/prices/2027/"),
    ],
)
def test_senders_permission_must_cover_all_that_a_request_can_return(line, grant, path):
    assert recognized(line, [grant]).permission_urls == (ObjectUrl.parse(ORIGIN + path),)


def test_longest_prefix_that_allows_the_request_is_chosen():
    everything = replace(WHOLE, write=True)
    assert recognized("GET /prices/2027/a", [everything, READ]).grant is READ
    assert recognized("PUT /prices/2027/a", [READ, everything]).grant is everything


def test_grant_for_another_server_does_not_count():
    with pytest.raises(S3Refusal):
        recognized("GET /prices/2027/a", [replace(READ, url="https://s3.example:8443")])


PIECES = ["/", "2027", "2027/", "..", ".", "%2F", "%2e", "%25", "a", ";", "+", "%20", "%5C", "@a"]
NAMES = st.lists(st.sampled_from(PIECES), max_size=6).map("".join)
PARAMETERS = st.sampled_from(["prefix", "marker", "uploadId", "uploads", "acl", "partNumber"])


@given(
    st.sampled_from(METHODS),
    st.sampled_from(["", "/", "/2027", "/2027/"]),
    NAMES,
    st.lists(st.tuples(PARAMETERS, st.sampled_from(["", "2027/"]), NAMES), max_size=2),
)
def test_any_request_is_refused_or_stays_in_the_prefix_on_a_lenient_server(
    method, start, name, parameters
):
    query = "&".join(f"{key}={head}{tail}" for key, head, tail in parameters)
    try:
        request = recognized(f"{method} /prices{start}{name}?{query}")
    except MalformedInput, S3Refusal:
        return
    if request.is_answered_locally or request.operation is S3Operation.HEAD_BUCKET:
        return
    (prefix,) = parse_qs(request.url.query).get("prefix", [""])
    place = unquote(unquote(f"{request.url.path}/{prefix}")).replace("\\", "/")
    parts = [part.partition(";")[0].strip() for part in place.split("/")]
    assert (posixpath.normpath("/".join(parts)) + "/").startswith("/prices/2027/")


@given(st.text(st.characters(categories=["L", "N"]) | st.sampled_from("+&=?#~"), min_size=1))
def test_ordinary_key_reaches_the_server_unchanged(name):
    request = recognized(f"GET /prices/2027/{quote(name)}")
    assert unquote(request.url.path) == f"/prices/2027/{name}"


@pytest.mark.parametrize(
    "folder", ["New%20York", "Z%C3%BCrich", "2027%2F01", "https%3A%2F%2Fa.example", "5%25", "a%0Ab"]
)
def test_partition_with_escapes_is_read_and_listed(folder):
    key = f"2027/city={folder}/0.parquet"
    assert recognized(f"GET /prices/{quote(key)}").url.path == f"/prices/{quote(key)}"
    assert recognized(f"GET /prices?prefix=2027/&marker={quote(key)}")
    assert recognized(f"GET /prices?prefix={quote(key)}").key == key


@pytest.mark.parametrize("path", ["s3://prices/New%20York/", "s3://prices/a/%2e%2e/"])
def test_prefix_cannot_have_an_escape(path):
    with pytest.raises(MalformedInput, match="escape"):
        check_path(path)


def test_key_cannot_become_an_absolute_path():
    with pytest.raises(S3Refusal):
        recognized("GET /prices/%252Fother/a", [WHOLE])


def readings_of(path):
    """Yield where lenient servers would look, which decode `path` once or more often."""
    while True:
        for ending in ("", "\0", "?", "#"):
            kept = path.partition(ending)[0] if ending else path
            parts = re.split(r"[/\\]", kept.replace("+", " "))
            yield posixpath.normpath("/".join(part.partition(";")[0].strip() for part in parts))
        if unquote(path) == path:
            return
        path = unquote(path)


def test_no_accepted_key_leaves_its_prefix_however_often_it_is_decoded():
    dice = random.Random(148)
    pieces = ["..", "..", ".", "/", "/", "\\", " ", "+", ";", "?", "#", "\0", "\t", "%", "2e", "a"]
    accepted = set()
    for _ in range(5_000):
        name = "".join(dice.choices(pieces, k=dice.randint(1, 6)))
        for _ in range(dice.randrange(4)):
            name = "".join(dice.choice([letter, f"%{ord(letter):02x}"]) for letter in name)
        try:
            request = recognized(f"PUT /prices/2027/{quote(name)}")
        except MalformedInput:
            continue
        accepted.add(name)
        assert unquote(request.url.path) == f"/prices/2027/{name}"
        for reading in readings_of(request.url.path):
            assert f"{reading}/".startswith("/prices/2027/"), name
    assert sum(unquote(unquote(name)) != unquote(name) for name in accepted) > 500


@pytest.mark.parametrize("acl", ["public-read", "private", "bucket-owner-full-control, a"])
def test_only_acl_is_for_the_owner_of_the_bucket(acl):
    assert recognized("PUT /prices/2027/a", headers={"x-amz-acl": "bucket-owner-full-control"})
    with pytest.raises(S3Refusal, match="x-amz-acl"):
        recognized("PUT /prices/2027/a", headers={"x-amz-acl": acl})


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("x-amz-acl", "bucket-owner-full-control"),
        ("x-amz-tagging", "a=b"),
        ("x-amz-server-side-encryption-aws-kms-key-id", "key"),
    ],
)
def test_acl_tags_and_kms_key_are_signed_only_for_a_put(name, value):
    assert recognized("PUT /prices/2027/a", headers={name: value})
    for method in ("GET", "DELETE"):
        with pytest.raises(S3Refusal, match=name):
            recognized(f"{method} /prices/2027/a", headers={name: value})


BELOW_PATH = replace(WRITE, url=f"{ORIGIN}/storage/v1")


def test_endpoint_may_have_a_path():
    request = recognized("GET /storage/v1/prices/2027/a", [BELOW_PATH])
    assert (request.key, request.url.path) == ("2027/a", "/storage/v1/prices/2027/a")
    assert BELOW_PATH.endpoint.covers(request.permission_urls[0], "GET")


@pytest.mark.parametrize("start", ["", "/storage", "/storage/v12", "/storage/v1/v1"])
def test_request_beside_the_path_of_the_endpoint_is_refused(start):
    with pytest.raises(S3Refusal):
        recognized(f"GET {start}/prices/2027/a", [BELOW_PATH])


@pytest.mark.parametrize("end", ["", "/"])
def test_root_of_an_endpoint_with_a_path_belongs_to_the_s3_server(end):
    assert is_for_s3([BELOW_PATH], (), ObjectUrl.parse(BELOW_PATH.url + end), "GET")


def test_key_of_an_endpoint_with_a_path_is_not_the_key_of_a_bucket():
    assert BELOW_PATH.key_url != replace(WRITE, path="s3://storage/v1/prices/2027/").key_url


@pytest.mark.parametrize("end", ["/", "/a/", "/a//b", "/a%20b", "/a?b", "/prices"])
def test_ambiguous_endpoint_is_refused(end):
    with pytest.raises(MalformedInput):
        replace(READ, url=ORIGIN + end)
