"""The `read_page` tool, against a mock host and the real reader."""

import json
import runpy
from types import SimpleNamespace

import pytest

from sandbox.builtin import FOLDER
from tests.sandbox.reader.in_process import fetch_handler
from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]
HTML = {"content-type": "text/html"}
PAGE = (200, HTML, "<nav>Menu</nav><p>Read <a href=more>more</a>")


def tool_for(guest, site, **granted):
    """Return `read_page` for a `site` of (status, headers, body) by URL, and the URLs fetched."""
    from akshi_assistant.tools import web
    from akshi_assistant.tools.grants import Grants

    fetched = []

    def fetch(request):
        asked = json.loads(request)
        if asked["url"].startswith("http://reader."):
            return fetch_handler()(request)
        assert asked["as_page"]
        fetched.append(asked["url"])
        status, headers, body = site[asked["url"]]
        return json.dumps({"status": status, "headers": headers, "url": asked["url"], "body": body})

    guest[1].host({"http-fetch.fetch": fetch})
    (tool,) = web.tools(Grants(**(granted or {"hosts": ["https://a.example"]})))
    return lambda url, **more: tool.call({"url": url, **more}), fetched


def moved(location):
    return 301, {"location": location}, ""


def test_redirect_to_a_granted_host_is_followed_and_links_start_from_there(guest):
    site = {"https://a.example": moved("//www.b.example/x/"), "https://www.b.example/x/": PAGE}
    read, _ = tool_for(guest, site, hosts=["https://a.example", "https://*.b.example/x"])
    assert read("a.example").startswith("Read more <https://www.b.example/x/more>")


@pytest.mark.parametrize(
    ("location", "shown"),
    [
        ("/blog#new", "https://a.example/blog"),
        ("/docs2", "https://a.example/docs2"),
        ("//a.example.org/docs", "https://a.example.org/docs"),
    ],
)
def test_redirect_beyond_the_grant_is_shown_as_an_absolute_url(guest, location, shown):
    url = "https://a.example/docs"
    read, fetched = tool_for(guest, {url: moved(location)}, hosts=[url])
    assert (read(url), fetched) == (f"The page has moved to {shown}", [url])


def test_public_page_is_not_followed_to_a_private_host(guest):
    site = {"https://a.example": moved("http://nas.lan/a b")}
    read, fetched = tool_for(guest, site, has_web=True, hosts=["http://nas.lan"])
    assert (read("a.example"), fetched) == ("The page has moved to http://nas.lan/a%20b", [*site])


def test_redirect_loop_ends(guest):
    read, fetched = tool_for(guest, {"https://a.example/": moved("/")})
    assert "has moved" in read("a.example/")
    assert len(fetched) < 10


@pytest.mark.parametrize(
    ("response", "end"),
    [
        ((400, {"content-type": "application/json"}, '{"error": "no city"}'), '"no city"}'),
        ((503, HTML, "<nav>Menu</nav><main>" + "Back soon. " * 500), "…"),
        ((404, {}, ""), "HTTP 404."),
    ],
)
def test_error_response_is_shown_shortened(guest, response, end):
    result = tool_for(guest, {"https://a.example": response})[0]("a.example")
    assert f"HTTP {response[0]}" in result
    assert result.endswith(end)
    assert len(result) < 700
    assert "Menu" not in result


def test_long_menus_start_in_the_second_part_and_lose_nothing(guest):
    items = [f"item{number}" for number in range(2_000)]
    page = f"<nav>{' '.join(items)}</nav><p>{'Story. ' * 300}"
    read, fetched = tool_for(guest, {"https://a.example": (200, HTML, page)})
    first, second, third = (read("a.example", part=part) for part in (1, 2, 3))
    assert first.endswith("Story.\n(The page's menus and more links are in part 2.)")
    menus = second.rpartition("\n")[0] + third.rpartition("\n")[0]
    assert (menus.partition("\n")[2].split(), len(fetched)) == (items, 1)


@pytest.mark.parametrize(
    ("response", "is_read"),
    [(PAGE, True), (moved("https://b.example/"), False), ((503, {}, "Busy"), False)],
)
def test_watcher_does_not_take_a_redirect_or_an_error_for_its_page(guest, response, is_read):
    read, fetched = tool_for(guest, {"https://a.example/1": response})
    from akshi_assistant.tools.reminders import WATCHED_PAGE

    # An import would stay cached, and refer to the SDK of an earlier test.
    read_page = runpy.run_path(str(FOLDER / "assistant/watched_page.py"))["_read_page"]
    tool = SimpleNamespace(name="read_page", call=lambda arguments: read(**arguments))
    text = read_page(f"Report a new fare.\n{WATCHED_PAGE}https://a.example/1", [tool])
    assert fetched == ["https://a.example/1"]
    assert bool(text) is is_read
