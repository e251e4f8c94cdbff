"""Parsing a guest's HTTP requests, and building the responses that it sees."""

import codecs
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.http_fetch import (
    INLINE_BYTES_MAX,
    TIMEOUT_MS_DEFAULT,
    Fetch,
    FetchRequest,
    OutboundRequest,
    answer_of,
    is_searchable,
    partial_response_header,
    read_fetch,
    visible_headers,
)
from sandbox.errors import MalformedInput
from sandbox.formats import json_cbor
from sandbox.rules.endpoint import EndpointRule, Url
from tests.sandbox.fakes import arrived

URL = "https://api.example.com/v1"
ALLOWED = (
    "private redirects api.example.com/v1/a",
    "private GET api.example.com/v1",
    "redirects api.example.com",
    "POST api.example.com",
    "*.example.com",
    "private *.example.com",
)


def fetch_json(**more: Any) -> str:
    return json.dumps({"url": URL, **more})


def why(text: str) -> str:
    with pytest.raises(MalformedInput) as caught:
        read_fetch(arrived(text))
    assert "\n" not in str(caught.value)
    return str(caught.value)


def test_request_with_only_a_url_defaults_to_get() -> None:
    assert read_fetch(arrived(fetch_json())) == FetchRequest(
        Url.parse(URL), "GET", (), b"", TIMEOUT_MS_DEFAULT, None
    )


def test_read_fetch_parses_all_fields() -> None:
    text = fetch_json(
        method="POST",
        headers={"Accept": "text/plain", "X-Trace": "a b"},
        body="grüße",
        timeout_ms=1,
        payment="pay-1",
    )
    assert read_fetch(arrived(text)) == FetchRequest(
        Url.parse(URL),
        "POST",
        (("Accept", "text/plain"), ("X-Trace", "a b")),
        "grüße".encode(),
        1,
        "pay-1",
    )
    assert read_fetch(arrived(fetch_json(method="PUT", body_base64="AP8="))).body == b"\x00\xff"


@pytest.mark.parametrize(
    "more",
    [
        {"methods": "GET"},
        {"method": "get"},
        {"method": "TRACE"},
        {"method": "CONNECT"},
        {"method": "GET / HTTP/1.1\r\nX: y"},
        {"method": ["GET"]},
        {"method": None},
        {"url": None},
        {"url": "http://127.1/"},
        {"body": "x"},
        {"body": "x", "method": "HEAD"},
        {"body": 1, "method": "POST"},
        {"body": "x", "body_base64": "eA==", "method": "POST"},
        {"body_base64": "eA", "method": "POST"},
        {"body_base64": "e A==", "method": "POST"},
        {"body_base64": "é", "method": "POST"},
        {"body": "x" * (INLINE_BYTES_MAX + 1), "method": "POST"},
        {"headers": []},
        {"headers": {f"X-{n}": "" for n in range(33)}},
        {"headers": {"X-A": 1}},
        {"headers": {"X-A": "1", "x-a": "2"}},
        {"headers": {"X-A": "a" * 4_097}},
        {"headers": {f"X-{n}": "a" * 4_000 for n in range(3)}},
        {"timeout_ms": 0},
        {"timeout_ms": 300_001},
        {"timeout_ms": True},
        {"timeout_ms": 1.5},
        {"payment": ""},
        {"payment": "a\nb"},
        {"payment": 1},
    ],
)
def test_request_refuses_unknown_fields(more: dict[str, Any]) -> None:
    why(json.dumps({"url": URL, **more}))


@pytest.mark.parametrize("text", ["", "[]", "{}", '"x"', '{"url":"a","url":"b"}', "nul", "[" * 99])
def test_request_must_be_an_object(text: str) -> None:
    why(text)


@pytest.mark.parametrize(
    "name",
    [
        "Host",
        "host",
        "Authorization",
        "AUTHORIZATION",
        "Cookie",
        "Proxy-Authorization",
        "Proxy-Anything",
        "Connection",
        "Keep-Alive",
        "TE",
        "Trailer",
        "Transfer-Encoding",
        "Content-Length",
        "Upgrade",
        "Expect",
        "Accept-Encoding",
        "Forwarded",
        "X-Forwarded-For",
        "X-HTTP-Method-Override",
        "X-Original-URL",
        "X-Payment",
        "Payment-Signature",
        "Sec-Fetch-Site",
        "X_Api_Key",
        "X Api",
        "X:A",
        "X\r\nHost",
        "",
        "-X",
        "X\u212a",
        "é",
    ],
)
def test_guest_cannot_set_reserved_headers(name: str) -> None:
    why(fetch_json(headers={name: "x"}))


@pytest.mark.parametrize("value", ["a\r\nHost: b", "a\nb", "a\rb", "a\0b", " a", "a ", "\ta", "é"])
def test_header_values_cannot_have_line_breaks(value: str) -> None:
    assert "X-A" in why(fetch_json(headers={"X-A": value}))


@given(st.text() | st.recursive(st.text() | st.integers() | st.none(), st.lists).map(json.dumps))
def test_read_fetch_raises_only_malformed_for_arbitrary_text(text: str) -> None:
    for each in (text, json.dumps({"url": URL, "headers": {"X": text}, "method": "GET"})):
        try:
            read_fetch(arrived(each))
        except MalformedInput:
            continue


@given(st.lists(st.sampled_from(ALLOWED), unique=True), st.sampled_from(ALLOWED))
def test_adding_an_endpoint_rule_never_removes_permissions(lines: list[str], more: str) -> None:
    """This holds for any other rules, in any order."""

    def liberties(texts: list[str]) -> set[str]:
        rules = tuple(map(EndpointRule.parse, texts))
        request = OutboundRequest("a", Url.parse(URL), "GET", (), b"", rules, 1.0, lambda: None)
        found = set()
        for place in ("https://api.example.com/", URL, f"{URL}/a", "https://example.com/"):
            for method in ("GET", "POST"):
                rule = request.rule_for(Url.parse(place), method)
                found |= {f"{method} {place}"} if rule else set()
                found |= {f"private {method} {place}"} if rule and rule.is_private else set()
                found |= {f"redirects {method} {place}"} if rule and rule.follows else set()
        return found

    assert liberties([*lines, more]) == liberties(lines) | liberties([more])


def test_connection_headers_are_removed_from_answers() -> None:
    headers = [("Content-Type", "a"), ("Set-Cookie", "s"), ("Vary", "b"), ("VARY", "c")]
    headers += [("Transfer-Encoding", "chunked"), ("Connection", "close")]
    assert visible_headers(headers) == {"content-type": "a", "vary": "b, c"}


def test_answer_body_is_text_or_base64() -> None:
    assert answer_of(200, {"a": "b"}, "ü".encode(), URL) == {
        "status": 200,
        "headers": {"a": "b"},
        "body": "ü",
        "url": URL,
    }
    answer = answer_of(402, {}, b"\xff", URL, payment_required={"rail": "x402"})
    assert answer["body_base64"] == b"\xff"
    assert answer["payment_required"] == {"rail": "x402"}
    assert "body" not in answer


@pytest.mark.parametrize("charset", ["utf-16", "UTF_16", '"utf-7"', "cp500", "IBM037", "cp875"])
def test_response_in_non_ascii_charset_is_not_searchable_for_secrets(charset: str) -> None:
    assert not is_searchable(200, [("Content-Type", f"text/plain; charset={charset}")])


@pytest.mark.parametrize(
    "value",
    ["text/plain;charset=IBM1047", 'a/b; charset=utf-8, c/d; Charset = "x-UTF-32LE-BOM"'],
)
def test_accept_header_with_unusual_charset_is_flagged(value: str) -> None:
    assert partial_response_header([("Accept", value)]) == "Accept"


@pytest.mark.parametrize("charset", ["UTF-8", '"utf-8"', "iso-8859-1; q=0.5", "windows-1252"])
def test_header_with_common_charset_is_not_flagged(charset: str) -> None:
    assert partial_response_header([("Content-Type", f"text/plain; charset={charset}")]) is None


def test_unknown_charset_is_not_looked_up_in_codec_registry() -> None:
    """The registry would cache each name forever."""
    asked: list[str] = []
    look = asked.append
    codecs.register(look)
    try:
        for name in ("x", "utf-8-of-mine", "x" * 10_000, ""):
            assert is_searchable(200, [("Content-Type", f"text/plain; charset={name}")])
    finally:
        codecs.unregister(look)
    assert not asked


@pytest.mark.parametrize(
    "more", [{"as_page": 1}, {"method": "POST"}, {"payment": "9f" * 16}], ids=str
)
def test_only_an_unpaid_get_is_fetched_as_a_page(more):
    request = {"url": "https://a.example/", "as_page": True}
    assert read_fetch(request).as_page
    with pytest.raises(MalformedInput, match="as_page"):
        read_fetch(request | more)


@pytest.mark.parametrize(
    ("lines", "is_private", "follows"),
    [
        (["a.example"], False, False),
        (["a.example", "private a.example"], True, False),
        (["a.example", "redirects a.example"], False, True),
        (["a.example", "public web"], False, True),
        (["private a.example", "public web"], True, False),
        (["private b.example", "public web"], False, True),
    ],
)
def test_rules_for_a_url_add_up(lines, is_private, follows):
    url = Url.parse("https://a.example/")
    rules = tuple(map(EndpointRule.parse, lines))
    request = OutboundRequest("a", url, "GET", (), b"", rules, 1.0, lambda: None)
    rule = request.rule_for(url, "GET")
    assert (rule.is_private, rule.follows) == (is_private, follows)


@pytest.mark.parametrize(("line", "method"), [("b.example", "GET"), ("public web", "POST")])
def test_request_that_no_rule_covers_has_no_rule(line, method):
    url = Url.parse("https://a.example/")
    request = OutboundRequest(
        "a", url, method, (), b"", (EndpointRule.parse(line),), 1.0, lambda: None
    )
    assert request.rule_for(url, method) is None


def test_request_with_two_inline_bodies_is_refused():
    assert "not both" in why(fetch_json(method="POST", body="YQ==", body_base64="YQ=="))


@pytest.mark.parametrize(
    ("status", "headers"),
    [
        (206, []),
        (200, [("Content-Range", "bytes 0-9/20")]),
        (200, [("Content-Type", "multipart/byteranges")]),
    ],
)
def test_partial_response_cannot_be_searched_for_secrets(status, headers):
    assert not is_searchable(status, headers)


@pytest.mark.parametrize("header", [("Range", "bytes=0-9"), ("Accept", "a/b; charset=utf-16")])
def test_header_that_could_hide_a_secret_in_the_response_is_named(header):
    assert partial_response_header([header]) == header[0]


@pytest.mark.parametrize(("method", "listed"), [("PUT", "PUT https://api.example.com"), ("X", "")])
def test_listing_shows_only_a_known_method(method, listed):
    request = json_cbor.dumps({"url": URL, "method": method})
    assert Fetch.listed_in(request) == listed
