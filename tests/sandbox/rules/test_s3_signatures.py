"""Signatures, keys, grants and responses. `tests/services` compares the signer with botocore."""

import base64
import hashlib
from dataclasses import replace
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.agent_spec import AgentSpec
from sandbox.errors import MalformedInput
from sandbox.rules import s3_responses
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.journal_grants import rules_for_unattended
from sandbox.rules.labels import LabelRules
from sandbox.rules.reserved_hosts import RESERVED_HOSTS
from sandbox.rules.s3_grants import BucketGrant, check_grants, is_for_s3
from sandbox.rules.s3_signatures import AccessKey, signed_headers
from sandbox.rules.secrets import check_value, texts_of

# The key, time and signatures of the examples in Amazon's S3 API reference.
KEY = AccessKey("AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY")
NOW_S = 1_369_353_600
GRANT = BucketGrant("s3://prices/2027/", "https://s3.example", "eu-north-1", "key")


def sign(target, headers=()):
    url = Url.parse(f"https://examplebucket.s3.amazonaws.com{target}")
    empty = hashlib.sha256().hexdigest()
    return signed_headers(KEY, "us-east-1", "GET", url, headers, body_hash=empty, now_s=NOW_S)


@pytest.mark.parametrize(
    ("target", "headers", "signature"),
    [
        (
            "/test.txt",
            [("Range", "bytes=0-9")],
            "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
        ),
        (
            "/?max-keys=2&prefix=J",
            [],
            "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7",
        ),
    ],
)
def test_signature_matches_amazons_example(target, headers, signature):
    sent = dict(sign(target, headers))
    assert sent["authorization"].endswith(f"Signature={signature}")
    assert sent["x-amz-date"] == "20130524T000000Z"
    assert KEY.secret not in str(sent)


def test_runs_of_spaces_are_sent_but_signed_as_one():
    wide = dict(sign("/a", [("x-amz-meta-a", "b   c")]))
    assert wide["x-amz-meta-a"] == "b   c"
    assert wide["authorization"] == dict(sign("/a", [("x-amz-meta-a", "b c")]))["authorization"]


def test_key_is_parsed_and_hides_its_secret():
    key = AccessKey.parse("id:se:cret")
    assert (key.id, key.secret) == ("id", "se:cret")
    assert "cret" not in repr(key)
    assert AccessKey.from_vault(base64.b64encode(b"id:se:cret").decode()) == key


@pytest.mark.parametrize("text", ["hunter2", ":hunter2", "id:", "i/d:hunter2", "id:hunter2 x"])
def test_malformed_key_is_refused_without_being_quoted(text):
    with pytest.raises(MalformedInput) as refused:
        AccessKey.parse(text)
    assert "hunter2" not in str(refused.value)


def test_key_is_bound_to_its_agent_at_a_place_that_no_request_can_reach():
    binding = GRANT.binding("quoter")
    assert binding.covers("quoter", GRANT.key_url, "GET")
    assert not binding.covers("other", GRANT.key_url, "GET")
    assert GRANT.key_url.host in RESERVED_HOSTS
    for moved in (replace(GRANT, url="https://s4.example"), replace(GRANT, path="s3://prices/")):
        assert not binding.covers("quoter", moved.key_url, "GET")
    assert KEY.secret.encode() in texts_of(f"{KEY.id}:{KEY.secret}", [binding.format])


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *(("path", path) for path in ("prices/", "s3://prices", "s3://prices/2027", "s3://P/")),
        *(
            ("path", f"s3://prices/{prefix}/")
            for prefix in ("", "..", "a//b", "*", "a%41", "\udcff")
        ),
        ("path", f"s3://prices/{'a' * 256}/"),
        *(("url", url) for url in ("s3.example", "https://s3.example/a/", "https://s3.example?a")),
        ("url", "https://blobs.akshi.internal"),
        ("url", "http://akshi.internal"),
        ("region", "eu/north"),
        ("secret", "a b"),
    ],
)
def test_malformed_grant_names_its_key(key, value):
    with pytest.raises(MalformedInput) as refused:
        replace(GRANT, **{key: value})
    assert refused.value.key == key


def test_agent_has_one_server_and_each_path_once():
    other = replace(GRANT, path="s3://orders/")
    check_grants([GRANT, other])
    many = [replace(GRANT, path=f"s3://prices/{number}/") for number in range(17)]
    check_grants(many[:16])
    elsewhere = [replace(other, url="https://s4.example"), replace(other, region="us-east-1")]
    for grants in (many, *([GRANT, second] for second in (GRANT, *elsewhere))):
        with pytest.raises(MalformedInput):
            check_grants(grants)


@pytest.mark.parametrize(
    ("url", "endpoint", "expected"),
    [
        ("https://s3.example/prices/2026/a", "s3.example", True),
        ("https://s3.example/public/a", "s3.example", False),
        ("https://s3.example/public/a", "a.example", True),
        ("https://s4.example/prices/2027/a", "a.example", False),
    ],
)
def test_ordinary_endpoint_keeps_other_buckets_of_the_server(url, endpoint, expected):
    assert is_for_s3([GRANT], [EndpointRule.parse(endpoint)], Url.parse(url), "GET") is expected


def test_grant_as_an_endpoint_rule():
    assert str(GRANT.endpoint) == "GET,HEAD s3.example/prices/2027"
    whole = replace(GRANT, path="s3://prices/", write=True)
    assert str(whole.endpoint) == "DELETE,GET,HEAD,POST,PUT s3.example/prices"


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"<Error><Code>NoSuchKey</Code><StringToSign>AKIA</StringToSign></Error>", "NoSuchKey"),
        (b"<Error><Code>XAmzContentSHA256Mismatch</Code></Error>", "XAmzContentSHA256Mismatch"),
        (b"<Error><Code>Signature=f0e8</Code></Error>", ""),
        (b"<Error><Code>AKIAIOSFODNN7EXAMPLE</Code></Error>", ""),
        (b"<html>AKIA</html>", ""),
    ],
)
def test_error_keeps_only_its_code(body, code):
    assert s3_responses.code_of(body) == code


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        (b'<?xml version="1.0"?>\n  \n<Error><Code>InternalError</Code></Error>', True),
        (b"<Error>", True),
        (b"<CompleteMultipartUploadResult><Key>Error</Key>", False),
    ],
)
def test_error_is_found_in_a_successful_response(start, expected):
    assert s3_responses.is_error(start) is expected


def test_error_body_escapes_its_message():
    expected = b"<Error><Code>Denied</Code><Message>akshi: &lt;a's&gt;</Message></Error>"
    assert s3_responses.error_body("Denied", "<a's>\0") == expected


def test_only_the_headers_of_an_object_are_returned():
    kept = [("ETag", "1"), ("x-amz-meta-by", "a"), ("Content-Length", "2")]
    echoed = [("Authorization", "AWS4"), ("x-amz-error-message", "AKIA"), ("Location", "/a")]
    assert s3_responses.object_headers([*kept, *echoed]) == kept


@given(st.binary(), st.text())
def test_any_error_becomes_well_formed_xml(body, message):
    code = s3_responses.code_of(b"<Code>" + body + b"</Code>")
    root = ElementTree.fromstring(s3_responses.error_body(code, message))
    assert root.findtext("Code") == code


def test_rotation_refuses_a_secret_key_without_its_id():
    check_value("key", f"{KEY.id}:{KEY.secret}", [GRANT.binding("quoter")])
    with pytest.raises(MalformedInput, match="ACCESS_KEY_ID"):
        check_value("key", KEY.secret, [GRANT.binding("quoter")])


@pytest.mark.parametrize(
    ("write", "rules"),
    [(False, ["GET s3://prices"]), (True, ["GET s3://prices", "PUT s3://prices"])],
)
def test_agent_that_reads_a_journal_is_told_the_rules_for_its_bucket(write, rules):
    agent = AgentSpec("a", "a.wasm", labels=LabelRules(), s3=(replace(GRANT, write=write),))
    assert rules_for_unattended(agent, "notes") == rules
