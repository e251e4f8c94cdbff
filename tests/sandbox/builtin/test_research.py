"""The research agent and the web tools, against a mock host."""

import importlib
import json
import sys

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from sandbox.builtin import FOLDER
from sandbox.builtin.research import settings as research_settings
from tests.sandbox.reader.in_process import fetch_handler
from tests.sandbox.scripted_model import Model
from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]
AGENT = str(FOLDER / "research" / "agent.py")
RESULTS = {"results": [{"url": "https://a.example/", "title": "A", "content": "B"}]}
SEARCH = [("search", {"query": "why"})]
JSON = st.recursive(
    st.none() | st.integers() | st.text() | st.just("https://a.example/"),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from(["web", "results", "url", "title", "content"]), inner)
    ),
)


@pytest.fixture
def search(guest, monkeypatch):
    """The module `search`, bound to this test's mock host."""
    monkeypatch.setattr(research_settings, "SEARCH_KIND", "searxng")
    monkeypatch.setattr(research_settings, "SEARCH_URL", "http://searx.example/search")
    name = "sandbox.builtin.research.search"
    sys.modules.pop(name, None)
    return importlib.import_module(name)


def research(guest, *responses):
    """Run one search that gets these (status, JSON) responses, and return the answer."""
    waiting = list(responses)

    def fetch(request):
        status, body = waiting.pop(0)
        url = json.loads(request)["url"]
        return json.dumps({"status": status, "headers": {}, "url": url, "body": json.dumps(body)})

    model = Model([[("search", {"query": "a & b"})], "Yes."])
    clock = {"task.now": lambda: "0", "task.wait": lambda _: ""}
    guest[1].host({"inference.prompt": model.prompt, "http-fetch.fetch": fetch} | clock)
    return guest[1].ask(AGENT, "Why?")


def test_searxng_without_its_json_format_fails_with_the_remedy(guest, search):
    with pytest.raises(guest[1].Failed, match=r"Add json to search\.formats"):
        research(guest, (403, ""))


def test_rate_limited_search_is_retried_and_its_results_are_listed(guest, search):
    assert research(guest, (429, ""), (200, RESULTS)) == "Yes.\n\nSources:\n- https://a.example/"


def test_searxng_limiter_is_reported_with_the_remedy(guest, search):
    answer = research(guest, *[(429, "Too Many Requests")] * 3)
    assert "pass_ip" in answer.partition("No search succeeded")[2]


@pytest.mark.parametrize(
    ("status", "body", "cause"),
    [
        (429, {"error": {"code": "QUOTA_LIMITED"}}, "monthly quota"),
        (429, "", "monthly quota"),
        (402, {"error": {"detail": "No credit is left for this token."}}, "monthly quota"),
        (429, {"error": {"code": "RATE_LIMITED", "meta": {"quota_limit": 2000}}}, "per second"),
    ],
)
def test_brave_limit_is_reported_with_its_cause(status, body, cause, guest, search, monkeypatch):
    monkeypatch.setattr(research_settings, "SEARCH_KIND", "brave")
    answer = research(guest, *[(status, body)] * 3)
    assert cause in answer.partition("No search succeeded")[2]


def test_answer_says_when_no_search_succeeded(guest, search):
    down = {"results": [], "unresponsive_engines": [["google", "timeout"]]}
    assert "No search succeeded: SearXNG got no answer" in research(guest, (200, down))


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=50)
@given(kind=st.sampled_from(["searxng", "brave"]), answer=JSON)
def test_any_json_yields_only_web_urls(search, kind, answer):
    assert all(hit.url.startswith("http") for hit in search.hits_in(kind, answer))


def test_sources_are_appended_only_to_an_answer_that_cites_none(guest):
    from akshi_assistant.tools.grants import Grants

    grants = Grants(sources=["https://a.example/"])
    assert grants.missing_sources("Yes.") == "\n\nSources:\n- https://a.example/"
    assert grants.missing_sources("Yes, says https://a.example/.") == ""


def test_pages_have_their_links(guest, search):
    results = []

    def fetch(request):
        if "reader.akshi" in request:
            results.append(fetch_handler()(request))
            return results[-1]
        page = {"headers": {"content-type": "text/html"}, "body": "<a href=/law>Law</a>"}
        return json.dumps(page | {"status": 200, "url": "https://a.example/"})

    model = Model([[("read_page", {"url": "a.example"})], "Yes."])
    calls = {"inference.prompt": model.prompt, "http-fetch.fetch": fetch, "task.now": lambda: "0"}
    guest[1].host(calls)
    guest[1].ask(AGENT, "Why?")
    assert ["https://a.example/law" in result for result in results] == [True]


def test_empty_reply_names_the_tools(guest, search):
    model = Model(["", "Yes."])
    guest[1].host({"inference.prompt": model.prompt, "task.now": lambda: "0"})
    assert guest[1].ask(AGENT, "Why?").startswith("Yes.")
    assert "name: search, read_page." in model.prompts[1]["messages"][-1]["content"]


@pytest.mark.parametrize(("retry", "sources"), [("Yes.", "(none)"), (SEARCH, "https://a.example/")])
def test_second_try_may_answer_or_call_a_tool(guest, search, retry, sources):
    model = Model(["", retry, "Yes."])
    response = json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(RESULTS)})
    calls = {"inference.prompt": model.prompt, "http-fetch.fetch": lambda _: response}
    guest[1].host(calls | {"task.now": lambda: "0"})
    answer = guest[1].ask(AGENT, "Why?")
    assert (answer[:4], answer.endswith(sources)) == ("Yes.", True)
    assert model.prompts[1]["messages"][-1]["content"].startswith("Your reply was empty.")


def test_long_page_is_fetched_once_and_read_in_parts(guest):
    from akshi_assistant.files.pagination import PART_CHARS
    from akshi_assistant.tools.pages import PageReader

    fetched = []

    def fetch(request):
        url = json.loads(request)["url"]
        sections = [{"text": "a" * PART_CHARS + "b"}]
        document = {"sections": sections, "notes": [], "next": None, "kind": "text", "pages": 0}
        fetched.extend([] if "akshi.internal" in url else [url])
        return json.dumps({"status": 200, "headers": {}, "url": url, "body": json.dumps(document)})

    guest[1].host({"http-fetch.fetch": fetch})
    pages = PageReader()
    assert pages.read_page("a.example/ø 1%#top").endswith("a\n(The text continues in part 2.)")
    assert pages.read_page("a.example/ø 1%", part=2) == "b\n(This is the last part.)"
    assert fetched == ["https://a.example/%C3%B8%201%25"]
