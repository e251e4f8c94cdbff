"""The research agent's search service, and the one endpoint that it allows."""

import pytest

from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url
from sandbox.rules.search_service import BRAVE_URL, SearchService


@pytest.mark.parametrize(
    ("text", "url", "written"),
    [
        ("Brave", BRAVE_URL, "brave"),
        ("brave:https://a.example/v1/", "https://a.example/v1", "brave:https://a.example/v1"),
        ("brave:https://a.example", "https://a.example/", "brave:https://a.example/"),
        ("https://a.example/x/", "https://a.example/x/search", "https://a.example/x/search"),
        ("https://a.example/search?q=1#b", "https://a.example/search", "https://a.example/search"),
    ],
)
def test_service_is_parsed_and_written_in_a_normal_form(text, url, written):
    service = SearchService.parse(text)
    assert (str(service.url), str(service)) == (url, written)


@pytest.mark.parametrize(("text", "lists_forms"), [("google", True), ("https://", False)])
def test_refusal_lists_the_forms_unless_the_text_is_meant_as_a_url(text, lists_forms):
    with pytest.raises(MalformedInput) as refusal:
        SearchService.parse(text)
    assert ("expected brave" in refusal.value.why) is lists_forms


@pytest.mark.parametrize("is_private", [False, True])
def test_rule_allows_only_searches(is_private):
    service = SearchService.parse("https://a.example")
    rule = service.rule(is_private=is_private)
    assert rule.is_private is is_private
    assert rule.covers(service.url, "GET")
    assert not rule.covers(service.url, "POST")
    assert not rule.covers(Url.parse("https://a.example/preferences"), "GET")
