"""The condition of a peer, and how `doctor` rates it."""

import pytest

from akshi_mesh.commands.node.doctor import _peer
from akshi_mesh.features.node.peer_state import condition_of
from akshi_mesh.transport.base import LinkInfo
from tests.akshi_mesh.features.node.world import FixedPeers


@pytest.mark.parametrize(
    ("state", "cause", "role", "condition", "rating"),
    [
        ("up", "", "", "connected", "ok"),
        ("up", "clock", "full", "blocked", "bad"),
        ("up", "disk", "", "blocked", "bad"),
        ("up", "disk", "full", "blocked", "bad"),
        ("waiting", "silent", "full", "offline", "ok"),
        ("waiting", "silent", "", "offline", "bad"),
        ("waiting", "address", "full", "unreachable", "warn"),
        ("waiting", "address", "", "unreachable", "bad"),
    ],
)
def test_doctor_rates_a_peer_by_its_condition(state, cause, role, condition, rating):
    link = LinkInfo(b"", state, None, False, 0.0, None, None, 0, 0)
    assert condition_of(link, cause=cause, entries_behind=None) == condition
    (peer,) = FixedPeers().all()
    peer |= {"state": "linked" if state == "up" else "down", "why": cause, "cause": cause}
    finding = _peer(peer | {"condition": condition, "device_role": role})
    assert ("warn" if finding.get("is_warning") else "ok" if finding["ok"] else "bad") == rating


@pytest.mark.parametrize(("entries_behind", "healthy"), [(0, "up_to_date"), (3, "behind")])
def test_problem_of_a_link_outranks_the_count_of_entries(entries_behind, healthy):
    link = LinkInfo(b"", "up", None, False, 0.0, None, None, 0, 0)
    assert condition_of(link, cause="", entries_behind=entries_behind) == healthy
    assert condition_of(link, cause="disk", entries_behind=entries_behind) == "blocked"
