"""No revocation is undone by a restore, a repair or the loss of node.db."""

import shutil

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.commands.backups import backup_file
from akshi_mesh.storage.hold import read_hold
from tests.akshi_mesh.features.backups.withdrawn_access import KINDS, withdrawn_access, zero_page
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def access():
    with world.directory() as directory, pytest.MonkeyPatch.context() as patch:
        (directory / "passphrase").write_text("correct horse")
        (directory / "passphrase").chmod(0o600)
        patch.setenv("AKSHI_PASSPHRASE_FILE", str(directory / "passphrase"))
        patch.setattr(backup_file, "KDF_PASSES", backup_file.argon2id.OPSLIMIT_MIN)
        patch.setattr(backup_file, "KDF_MEMORY_BYTES", backup_file.argon2id.MEMLIMIT_MIN)
        with withdrawn_access(directory) as access:
            yield access


def restore(access, *options):
    access.owner.process.stop()
    shutil.rmtree(access.owner.home)
    access.owner.must("restore", str(access.backup), *options)
    access.start()


def test_restored_node_refuses_everything_before_and_after_the_answer(access):
    restore(access)
    assert not access.working()
    withdrawn = (  # the registrar has signed the member's removal, so the answer need not name it
        "peer:peer",
        "peer:device",
        f"grant:{access.grant_id}",
        "token:app",
        "secret:key",
        f"agent:permission:http_fetch:private {access.url}",
        f"rule:rule:GET {access.url}",
        "payments",
    )
    access.owner.must("trust", "confirm", *(f"--except={name}" for name in withdrawn))
    assert not access.working()


def test_flag_brings_back_only_what_is_listed_and_not_revoked_by_the_registrar(access):
    restore(access, "--keep-access")
    assert access.working() == set(KINDS) - {"member", "late-grant"}


@pytest.mark.parametrize(
    ("table", "kinds"),
    [
        ("revocations", ("peer", "device")),
        ("grants_withdrawn", ("grant",)),
        ("clients", ("token",)),
        ("secret_revocations", ("secret",)),
        ("agent_records", ("permission", "rule")),
        ("spend_switch", ("payments",)),
        ("fleet_papers", ("member",)),
    ],
)
def test_repair_of_a_zeroed_table_revives_nothing(access, table, kinds):
    owner = access.owner
    access.put_back(owner)
    zero_page(owner, table)
    assert f"table {table}" in owner.must("fsck", "--repair").out
    access.start()
    assert not access.working(kinds)
    owner.must("trust", "confirm", *(["--except=secret:key"] if "secret" in kinds else []))
    assert not access.working(kinds)


def test_lost_database_revives_nothing_and_trusted_peers_still_link(access):
    owner = access.owner
    access.put_back(owner)
    owner.must("trust", "add", access.visitors["peer"].did, "--name", "peer")
    owner.process.home.database_path.unlink()
    access.start()
    for agent in ("secret", "permission", "rule", "payments"):
        with pytest.raises(Denied, match="approval of its code was lost"):
            access.working([agent])
        owner.must("agents", "reload", agent, "--approve")
    assert access.working() == {"peer"}
    assert "trust confirm" in owner.must("status").err


def test_registrar_serves_no_member_before_the_answer_nor_one_that_it_names(access):
    hq, member = (world.node(access.directory, name) for name in ("hq", "joined"))
    with world.running(hq, member):
        address = hq.address
        hq.must("fleet", "init", "--no-broker")
        assert member.join(hq.must("fleet", "invite").out, "--name", "joined").code == 0
        member.must("fleet", "members")
        hq.process.stop()
        zero_page(hq, "fleet_uses")
        assert "member:joined" in hq.must("fsck", "--repair").err
        hq.start(listen=address)
        assert "cannot be reached" in member.type("fleet", "members").err
        hq.must("trust", "confirm", "--except", "member:joined")
        assert "revoked" in member.type("fleet", "members").err


def test_flag_of_a_repair_ends_the_hold(access):
    owner = access.owner
    access.put_back(owner)
    zero_page(owner, "secret_revocations")
    assert "secret:key" in owner.must("fsck", "--repair", "--keep-access").err
    assert read_hold(owner.process.home.hold_path) is None
    assert "--repair" in owner.type("fsck", "--keep-access").err
