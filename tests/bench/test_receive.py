"""The benchmarks' minimal peer must keep up with what a real node requires of a link."""

import pytest

from bench import receive

pytestmark = pytest.mark.slow("processes")


def test_flooding_peer_gets_a_link_and_its_envelopes_arrive(monkeypatch):
    monkeypatch.setattr(receive, "FLOODS", 1)
    assert receive.measure().value > 0
