"""Deployments cannot undo the owner's denials, or give one sender another sender's data."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from akshi_mesh.config.limits import PYTHON_FUEL
from akshi_mesh.config.load import load_config
from akshi_mesh.errors import Refused
from akshi_mesh.features.agents import operations
from sync.storage.database import Database
from sync.storage.migrations import mark_old_home
from tests.akshi_mesh.features.deploy.packing import AUTHOR, package
from tests.akshi_mesh.features.deploy.receiving_node import Bob

pytestmark = pytest.mark.slow("long")

WANTS = ("a2a:self/reader", "http_fetch:a.example", "http_fetch:b.example", "journal")


@pytest.fixture
def bob(tmp_path):
    return Bob(tmp_path)


def test_deployment_does_not_restore_denied_permissions(bob):
    bob.deploy(*WANTS, daily="1.00USD")
    denied = ("journal", "http_fetch:a.example", "a2a:self/reader", "--budget")
    bob.node.must("agents", "deny", "clerk", *denied)
    bob.remove()
    assert bob.deploy(*WANTS, daily="1.00USD") == {"http_fetch:b.example"}
    assert "only by your command: journal" in bob.question
    assert "only by your command: 1.00USD a day" in bob.question
    assert bob.deploy() == set()
    other_words = ("http_fetch:*.example", "http_fetch:GET a.example:8443/x", "a2a:self/*er")
    new = {"database", "a2a:self/writer", "a2a:cy/reader"}
    assert bob.deploy(*other_words, *new, "journal", daily="2.00USD") == new


def test_deployed_agent_fuel_is_capped_and_not_renewed(bob):
    home = bob.node.process.home
    for wants in ((), ("journal",)):
        bob.deploy(*wants)
        (spec,) = load_config(home.config_path, home=home.path).agents
        assert (spec.fuel, spec.renews_fuel) == (PYTHON_FUEL, False)


def test_allow_or_purge_lifts_denial(bob):
    bob.deploy(*WANTS)
    bob.node.must("agents", "deny", "clerk", "http_fetch", "journal", "a2a")
    bob.node.must("agents", "allow", "clerk", "journal")
    bob.remove()
    assert bob.deploy(*WANTS, "http_fetch:c.example") == {"journal"}
    bob.node.must("agents", "remove", "clerk", "--purge", "--yes")
    assert bob.deploy(*WANTS) == {*WANTS}


def test_allow_lifts_the_denial_of_a_loopback_rule(bob):
    right = "http_fetch:http://localhost:81"
    bob.deploy(right)
    bob.node.must("agents", "deny", "clerk", right)
    bob.node.must("agents", "allow", "clerk", right)
    bob.remove()
    assert bob.deploy(right) == {right}


def test_removed_agent_data_is_reserved_for_its_sender_until_purged(bob):
    bob.deploy("database")
    (database := bob.node.process.home.databases_path / "clerk.db").parent.mkdir(exist_ok=True)
    database.touch()
    bob.remove()
    with pytest.raises(Refused, match="akshi-node agents remove clerk --purge"):
        bob.deploy("database", sender="cy")
    bob.deploy("database")
    bob.remove()
    bob.node.must("agents", "remove", "clerk", "--purge", "--yes")
    assert not database.exists()
    assert bob.deploy("database", sender="cy") == {"database"}


def test_denials_of_removed_agent_survive_backup_and_restore(bob, tmp_path, monkeypatch):
    """One denial is a database row, and the other is still a release 0.2 file."""
    bob.deploy(*WANTS)
    bob.node.must("agents", "deny", "clerk", "http_fetch")
    bob.remove()
    (old := bob.node.home / "packages/older/denied.json").parent.mkdir()
    old.write_text('["journal"]')
    monkeypatch.setattr("akshi_mesh.commands.backups.backup_file._key", lambda *_: bytes(32))
    for asking in ("ask_new", "ask_backup"):
        monkeypatch.setattr(f"akshi_mesh.commands.backups.manual.{asking}", lambda: "word")
    bob.node.must("backup", str(tmp_path / "copy"))
    shutil.rmtree(bob.node.home)
    bob.node.must("restore", str(tmp_path / "copy"))
    assert bob.deploy(*WANTS) == {"a2a:self/reader", "journal"}
    assert old.read_text() == '["journal"]'


def as_old_home(bob):
    bob.node.must("spend", "resume")  # creates node.db
    with closing(Database.open(str(bob.node.home / "node.db"), schemas=())) as database:
        with database.transaction():
            mark_old_home(database)
    bob.node.must("spend", "resume")  # upgrades the home


def test_release_0_2_denials_apply_and_are_imported(bob):
    (file := bob.node.home / "packages/clerk/denied.json").parent.mkdir(parents=True)
    file.write_text('["a2a", "http_fetch"]')
    as_old_home(bob)
    file.write_text("")
    assert bob.deploy(*WANTS) == {"journal"}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        *(("denied.json", text) for text in ("", "null", '"journal"', "{}", '["jour"]', "[1]")),
        *(("deployer.json", text) for text in ("", '"ab"')),
    ],
)
def test_unreadable_record_blocks_deployment_and_fsck_names_its_agent(bob, name, text):
    (file := bob.node.home / "packages/clerk" / name).parent.mkdir(parents=True)
    file.write_text(text)
    as_old_home(bob)
    with pytest.raises(Refused, match="cannot be read"):
        bob.deploy(*WANTS)
    checked = bob.node.type("fsck")
    assert checked.code
    assert "your decisions about clerk" in checked.out


def test_repair_that_loses_records_revokes_deploy_rights_and_halts_spend(bob):
    bob.deploy(*WANTS)
    bob.node.must("trust", "add", str(AUTHOR.did), "--name", "ann")
    bob.node.must("deploy", "allow", "ann", "--agent", "clerk")
    bob.node.must("spend", "kill")
    with closing(Database.open(str(bob.node.home / "node.db"), schemas=())) as database:
        database.execute("DROP TABLE agent_records")
        database.execute("DROP TABLE spend_switch")
    assert "deployments need approval" in bob.node.must("fsck", "--repair").out
    assert bob.node.must("deploy", "rights", "--json").objects == []
    assert bob.node.must("spend", "show").out.startswith("halted")


def test_update_is_reviewed_again_if_the_agent_got_a_bucket_since(bob):
    bob.deploy("journal")
    data = Path(package(bob.folder, "clerk", "2", "journal")).read_bytes()
    upload = bob.call(operations.upload, data)
    with (bob.node.home / "runtime.toml").open("a") as config:
        config.write(
            '[[agents.s3]]\npath = "s3://prices/"\nurl = "https://s3.example"\n'
            'region = "eu"\nsecret = "key"\n'
        )
    with pytest.raises(operations.MountAdded, match="new bucket"):
        bob.call(operations.update, upload, deployer="ann", trial=False)
    upload = bob.call(operations.upload, data)
    buckets = bob.call(operations.preview, upload).buckets
    assert bob.call(operations.update, upload, deployer="ann", trial=False, buckets=buckets).source
