"""The assistant combines a private document on another device with research on a real searx."""

import pytest

from tests.closed_web import RESULTS, needs_searx
from tests.stories import lease_question
from tests.testnet.namespaces import in_namespaces

pytestmark = [pytest.mark.slow("extended"), needs_searx]


def test_lease_needs_one_approval_and_weather_briefing_and_watcher_none():
    chat = "\n".join(in_namespaces(lease_question.__name__))
    assert chat.count("allow it?") == 1, chat
    assert all(url in chat for url in RESULTS), chat
