"""Which redirects an agent's HTTP client could follow to the node's own hosts."""

import pytest

from sandbox.rules.reserved_hosts import leads_to_node


@pytest.mark.parametrize(
    "location",
    [
        "http://assistant.akshi.internal/save-notes",
        "HTTP://Assistant.Akshi.Internal.:80/remember#a",
        "//blobs.akshi.internal/9/0",
        "\\\\reader.akshi.internal\\file",
        "http:cancel.akshi.internal",
        "http://a%2f:b@assistant.akshi.internal/forget",
        "http://%61ssistant.akshi.internal/forget",
        " ht\ttp://assistant.ak\tshi.internal/forget",
        "http://\uff41ssistant\u3002akshi.inter\u00adnal/forget".encode().decode("latin-1"),
        "http://akshi.internal/answer",
        pytest.param("http://" + "a" * 2_000 + "@akshi.internal/", id="long"),
    ],
)
def test_each_spelling_of_a_node_host_is_recognized(location):
    assert leads_to_node(location, from_host="example.org")


@pytest.mark.parametrize(
    "location",
    [
        "",
        "/assistant.akshi.internal",
        "https://example.org/?next=http://assistant.akshi.internal/",
        "https://assistant.akshi.internal.example.org/",
        "http://search.akshi.internal/",
        "http://akshi-internal/",
    ],
)
def test_other_locations_are_left_alone(location):
    assert not leads_to_node(location, from_host="example.org")


@pytest.mark.parametrize(("chars", "expected"), [(1_024, False), (1_025, True)])
def test_authority_that_is_too_long_to_check_counts_as_the_node(chars, expected):
    assert leads_to_node(f"http://{'a' * chars}/", from_host="example.org") is expected


def test_owners_server_named_akshi_internal_may_redirect_to_itself():
    assert not leads_to_node("http://akshi.internal/login", from_host="akshi.internal")
