"""The loss of a table holds what that table guards, and nothing else."""

import pytest

from akshi_mesh.process.home import Home
from akshi_mesh.storage import losses
from akshi_mesh.storage.catalog import CATALOG, FORBIDS
from akshi_mesh.storage.hold import EVERYTHING, AccessKind, lift_hold, read_hold
from akshi_mesh.storage.losses import GUARDED, guarded_by, hold_lost_database


def test_each_table_that_forbids_says_what_it_guards():
    assert GUARDED.keys() == {name for name, table in CATALOG.items() if FORBIDS in table.authority}


def test_tables_that_forbid_nothing_hold_nothing():
    assert not guarded_by([*(CATALOG.keys() - GUARDED.keys()), "unknown"])


def test_forgotten_table_holds_everything(monkeypatch):
    monkeypatch.delitem(losses.GUARDED, "secret_revocations")
    assert guarded_by(["secret_revocations"]) == EVERYTHING


@pytest.mark.parametrize("is_emptied", [False, True])
def test_lost_database_holds_all_but_trusted_peers_once(tmp_path, is_emptied):
    home = Home(tmp_path)
    home.mark_database()
    hold_lost_database(home)
    home.database_path.write_bytes(b"data")
    home.mark_database()
    hold_lost_database(home)
    assert read_hold(home.hold_path) is None
    home.database_path.write_bytes(b"") if is_emptied else home.database_path.unlink()
    home.mark_database()
    hold_lost_database(home)
    kinds = {AccessKind.AGENTS, AccessKind.MEMBERS, AccessKind.SECRETS}
    assert read_hold(home.hold_path).kinds == kinds
    home.database_path.write_bytes(b"the record of the confirmation")
    lift_hold(home.hold_path)
    home.mark_database()
    hold_lost_database(home)
    assert read_hold(home.hold_path) is None


def test_second_loss_holds_again_although_the_first_is_still_reported(tmp_path):
    home = Home(tmp_path)
    home.kept_path.touch()
    for _ in range(2):
        home.database_path.unlink(missing_ok=True)
        home.mark_database()
        home.database_path.write_bytes(b"a new database")
        hold_lost_database(home)
        assert read_hold(home.hold_path) is not None
        lift_hold(home.hold_path)
