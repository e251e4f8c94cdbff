"""`doctor` tells an agent that is still starting from one that could not start."""

import pytest

from akshi_mesh.commands.node import doctor


@pytest.mark.parametrize(
    ("state", "why", "restarts", "is_ok"),
    [
        ("starting", "importing its code", 0, True),
        ("starting", "the worker exited", 1, False),
        ("stopped", "stopped by its owner", 0, False),
    ],
)
def test_only_a_first_start_in_progress_passes(state, why, restarts, is_ok):
    agent = {"name": "stats", "hint": "", "lacks": []}
    (finding,) = doctor._agent(agent | {"state": state, "why": why, "restarts": restarts})
    assert finding["ok"] is is_ok
    assert finding["why"] == f"{state}: {why}"
