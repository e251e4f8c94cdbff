"""A phone uses an agent through real Delta Chat cores, and through a fake of Telegram's API."""

import pytest

from tests.akshi_mesh.assistant.channels.mail_servers import needs_dovecot
from tests.stories import messengers, restored_deltachat
from tests.testnet.namespaces import in_namespaces

pytestmark = [pytest.mark.slow("extended", first=True), needs_dovecot]


def test_phone_pairs_asks_approves_exchanges_files_and_gets_a_reminder():
    assert in_namespaces(messengers.__name__) == ["telegram", "deltachat", "bursts"]


def test_deltachat_stays_paired_after_a_restore_and_repeats_no_task():
    assert in_namespaces(restored_deltachat.__name__) == ["restored"]
