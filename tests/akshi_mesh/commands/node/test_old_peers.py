"""`restart` names the peers that an upgrade would cut off."""

import pytest

from akshi_mesh.commands.node.old_peers import Refused, check_old_peers
from sync.support import RELEASE


def status(version, **releases):
    peers = [{"name": name, "did": "did", "release": release} for name, release in releases.items()]
    return {"version": version, "peers": peers}


def test_upgrade_needs_consent_if_a_peer_is_too_old(capsys):
    running = status("0.12.0", old="0.11.0", recent="0.12.0", unknown=None)
    with pytest.raises(Refused, match=r"before 0\.12: old \(0\.11\.0\)\.") as refusal:
        check_old_peers(running, is_agreed=False)
    assert refusal.value.hint.endswith("akshi-node restart --yes")

    check_old_peers(running, is_agreed=True)
    assert "old (0.11.0)" in capsys.readouterr().err


@pytest.mark.parametrize(
    "running", [status("0.12.0", recent="0.12.0"), status(RELEASE, already_cut_off="0.11.0")]
)
def test_restart_that_cuts_off_nobody_says_nothing(running, capsys):
    check_old_peers(running, is_agreed=False)
    assert not capsys.readouterr().err


def test_peer_that_the_running_release_refuses_needs_no_consent(capsys):
    running = status("0.12.0", already_cut_off="0.10.0")
    running["peers"][0]["cause"] = "release"
    check_old_peers(running, is_agreed=False)
    assert not capsys.readouterr().err
