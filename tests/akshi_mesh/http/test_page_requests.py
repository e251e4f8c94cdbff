"""Redirects and cookies in a request with `as_page`."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from akshi_mesh.http.cookies import HEADER_CHARS_MAX, CookieJar
from sandbox.capabilities.http_fetch import read_fetch
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.http.world import (
    OK,
    OneSecret,
    answer,
    order_for,
    refused,
    saying,
    serving,
    told,
)

COOKIE = "Set-Cookie: seen=1; Path=/; Domain=127.0.0.1"


def moved(location, *lines):
    return answer(b"", f"Location: {location}", *lines, status="302 Found")


def page(url, *rules, refusal=None, as_page=True):
    return order_for(url, *rules, hop=lambda *_: refusal, as_page=as_page)


def following(*servers):
    return [f"private redirects {server.url}" for server in servers]


async def demand_cookie(stream, request):
    await stream.send_all(OK if b"Cookie: seen=1\r\n" in request else moved("/#top", COOKIE))
    return True


async def test_cookie_ends_a_redirect_loop_and_lasts_for_one_fetch(fetcher_for):
    fetcher = fetcher_for()
    async with serving(demand_cookie) as server:
        for _ in range(2):
            assert (await told(fetcher, page(server.url)))["body"] == "ok"
    assert [b"Cookie" in request for request in server.requests] == [False, True] * 2


async def test_plain_fetch_has_neither_cookies_nor_new_redirects(fetcher_for):
    async with serving(saying(moved("/", COOKIE))) as server:
        assert (await told(fetcher_for(), page(server.url, as_page=False)))["status"] == 302
        await refused(fetcher_for(), page(server.url, *following(server), as_page=False))
    assert not any(b"Cookie" in request for request in server.requests)


async def test_cookie_does_not_reach_another_origin(fetcher_for):
    async with (
        serving(saying(OK)) as other,
        serving(saying(moved("/next", COOKIE), moved(other.url))) as first,
    ):
        await told(fetcher_for(), page(first.url, *following(first, other)))
    assert first.headers["cookie"] == "seen=1"
    assert "cookie" not in other.headers


async def test_server_with_a_secret_gets_no_cookie_and_no_new_redirect(fetcher_for):
    async with serving(saying(moved("/next", COOKIE))) as server:
        fetcher = fetcher_for(OneSecret("token-of-the-owner", server.url))
        assert (await told(fetcher, page(server.url)))["status"] == 302
        await refused(fetcher, page(server.url, *following(server)))
    assert not any(b"Cookie" in request for request in server.requests)


@pytest.mark.parametrize(
    ("location", "refusal"),
    [("/admin", None), ("OTHER", None), ("/docs/a b", None), ("/docs/a", "it needs approval")],
)
async def test_any_other_redirect_is_returned(fetcher_for, location, refusal):
    async with (
        serving(saying(OK)) as other,
        serving(saying(moved(location.replace("OTHER", other.url)))) as first,
    ):
        request = page(f"{first.url}/docs", f"{first.rule}/docs", other.rule, refusal=refusal)
        assert (await told(fetcher_for(), request))["status"] == 302
    assert (len(first.requests), other.requests) == (1, [])


@pytest.mark.parametrize("more", [{"as_page": 1}, {"method": "POST"}, {"payment": "a"}])
def test_page_request_is_a_plain_get(more):
    with pytest.raises(MalformedInput, match="as_page"):
        read_fetch({"url": "https://a.example", "as_page": True} | more)


@settings(derandomize=True)
@given(st.lists(st.tuples(st.text("ab=; \r\n\0é", max_size=6), st.sampled_from([0, 3_000]))))
def test_any_cookies_yield_a_valid_bounded_header(cookies):
    url = Url.parse("https://a.example")
    jar = CookieJar()
    jar.store(url, [("Set-Cookie", text + "x" * padding) for text, padding in cookies])
    for _, value in jar.headers_for(url):
        assert value.isascii()
        assert value.isprintable()
        assert len(value) <= HEADER_CHARS_MAX
