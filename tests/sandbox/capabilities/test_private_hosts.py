"""A host that is known not to be public needs a `private` rule, and a refusal names that rule."""

import json

import pytest

from sandbox.capabilities.base import Deny
from sandbox.gate import decide
from sandbox.rules.endpoint import EndpointRule
from sandbox.rules.labels import LabelRules
from sandbox.rules.remedies import allow_command
from tests.sandbox.fakes import asked, spec
from tests.sandbox.gate_driver import STATE


def verdict(rule, url):
    call = asked(2, "http-fetch.fetch", (json.dumps({"url": url}),))
    return decide(spec(endpoints=(EndpointRule.parse(rule),), labels=LabelRules()), call, STATE)


@pytest.mark.parametrize("origin", ["http://localhost:81", "http://[::1]", "http://10.0.0.7"])
def test_rule_without_private_is_refused_with_the_rule_that_works(origin):
    for rule in (origin, "public web"):
        refusal = verdict(rule, origin)
        assert isinstance(refusal, Deny)
        assert allow_command(refusal.missing).endswith(f"'http_fetch:private GET {origin}'")
    assert "not public" in verdict(origin, origin).reason
    assert not isinstance(verdict(f"private GET {origin}", origin), Deny)


def test_host_without_any_rule_is_not_called_private():
    assert "not public" not in verdict("a.example", "https://b.example").reason


def test_other_name_is_not_offered_private():
    assert "private" not in allow_command(verdict("a.example", "http://a.localhost").missing)
