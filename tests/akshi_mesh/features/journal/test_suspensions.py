"""What an inviter does when a node above removes its invitee, between whole nodes."""

import json
import re
import shlex

import pytest

from akshi_mesh.api.errors import NotFound
from akshi_mesh.commands.journal.removal_command import _parse_limit
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.trust import operations as trust
from bench.local_node import local_node
from identity.files import load_trust
from identity.trust_entries import RemovalState, UpstreamRemoval
from testnet.processes import NodeProcess
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, LinkedNode, until
from tests.akshi_mesh.features.journal.district import (
    PRIVATE,
    district,
    moment,
    remove,
    write,
)
from tests.akshi_mesh.features.journal.sites import shows

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


async def state(north):
    return (await north.node.call(trust.show, "n1")).state


async def notices(member, journal):
    page = await member.node.call(journals.read, journal)
    return [note["text"] for note in page.get("notices", ()) if "removed" in note["text"]]


async def test_removal_from_above_suspends_the_invitee_and_hides_nothing(tmp_path):
    async with district(tmp_path) as (hq, north, n1):
        stolen_ms = await moment()
        await write(n1, hq, north, 2)
        report = await remove(hq, north, n1, after_ms=stolen_ms)
        await until(lambda: not north.node.links.is_linked(n1.key))
        await shows(north, 1)
        await shows(north, 2, PRIVATE)

        assert await state(north) == "suspended"
        assert load_trust(north.node.home.path).is_suspended(n1.key)
        assert not north.node.trust.may_dial(n1.key)
        assert not north.node.trust.covers(n1.key, "a2a", "clerk")
        assert not north.node.mesh.journals.peers.may_sync(n1.key, PRIVATE)
        assert north.node.mesh.journals.trees.policy.is_barred(PRIVATE, n1.key)
        peers = {peer["name"]: peer for peer in await north.node.call(node_operations.peers)}
        assert peers["n1"]["cause"] == "suspended"
        assert len(north.told) == 1
        assert len(await notices(north, PRIVATE)) == 1
        assert await notices(north, "stock") == []

        assert [undone.journal for undone in report.journals] == ["stock"]
        stored = [path for path in hq.node.home.path.rglob("*") if path.is_file()]
        assert any(b"stock" in path.read_bytes() for path in stored)
        assert not any(PRIVATE.encode() in path.read_bytes() for path in stored)


async def test_command_in_status_undoes_only_the_other_journals(tmp_path):
    async with district(tmp_path) as (hq, north, n1):
        await moment()
        honest = await n1.node.call(journals.append, "stock", "tent")
        await shows(hq, 2)
        await moment()
        await n1.node.call(journals.append, PRIVATE, "forged")
        await shows(north, 2, PRIVATE)
        await remove(hq, north, n1, entry=honest["place"])

        (command,) = re.findall(r"akshi-node trust remove [^;]*", north.warnings())
        *_, who, _, time = shlex.split(command)
        report = await north.node.call(journals.remove_writer, who, **_parse_limit(time))
        assert [undone.journal for undone in report.journals] == [PRIVATE]
        await shows(north, 1, PRIVATE)
        await shows(north, 2)  # the last honest entry arrived after its own date
        assert "n1" not in north.warnings()
        assert await notices(north, PRIVATE) == []


async def test_owner_lifts_a_suspension_until_the_next_removal(tmp_path):
    async with district(tmp_path) as (hq, north, n1):
        with pytest.raises(NotFound):
            await north.node.call(trust.add, "n1", reinstate=True)
        await remove(hq, north, n1)
        await north.node.call(trust.add, "n1", allow=["a2a:clerk"])
        assert await state(north) == "suspended"

        await north.node.call(trust.add, "n1", reinstate=True)
        await n1.node.call(journals.append, PRIVATE, "Bob")
        await shows(north, 2, PRIVATE)
        assert await state(north) == "trusted"
        assert not north.node.mesh.journals.peers.may_sync(n1.key, "stock")
        assert await notices(north, PRIVATE) == []

        await remove(hq, north, n1)
        await until(lambda: north.node.trust.store.is_suspended(n1.key))


async def test_removing_a_stolen_top_ends_its_suspensions(tmp_path):
    async with district(tmp_path) as (hq, north, n1):
        stolen_ms = await moment()
        await remove(hq, north, n1)
        await north.node.call(journals.remove_writer, "hq", after_ms=stolen_ms)
        await until(lambda: not north.node.trust.store.removals)
        await n1.node.call(journals.append, PRIVATE, "Bob")
        await shows(north, 2, PRIVATE)


async def test_suspension_outlasts_a_ruling_that_the_database_has_lost(tmp_path):
    async with district(tmp_path) as (hq, north, n1):
        lost = UpstreamRemoval(hq.key, 0, "ab" * 16 + ":0", ("stock",), RemovalState.SUSPENDED)
        north.node.trust.replace(north.node.trust.store.with_removals({n1.key: lost}))
        assert north.node.journal.suspensions.update()
        assert await state(north) == "suspended"


@pytest.mark.parametrize("kind", ["trusted before", "own device", "member"])
async def test_keys_that_the_owner_chose_are_only_reported(tmp_path, monkeypatch, kind):
    def trust_first(north, n1):
        north.node.trust.add(str(n1.node.did))

    prepare = trust_first if kind == "trusted before" else None
    async with district(tmp_path, prepare=prepare) as (hq, north, n1):
        if kind == "own device":
            await north.node.call(trust.add, "n1", approves=True)
        if kind == "member":
            suspensions = north.node.journal.suspensions
            monkeypatch.setattr(suspensions, "_is_member", lambda key: key == n1.key)
        await remove(hq, north, n1)
        assert await state(north) == "trusted"
        assert len(north.told) == 1
        assert "trust remove n1 --undo-after" in north.warnings()
        await n1.node.call(journals.append, PRIVATE, "Bob")
        await shows(north, 2, PRIVATE)


async def test_upstream_cannot_suspend_a_key_outside_its_tree(tmp_path):
    def relay(north, _n1):
        north.node.trust.add("hq", allow=["writers:stock"])

    async with district(tmp_path, prepare=relay, equal=True) as (hq, north, n1):
        await remove(hq, north, n1)
        assert await state(north) == "trusted"
        await n1.node.call(journals.append, PRIVATE, "Bob")
        await shows(north, 2, PRIVATE)


async def test_report_names_the_direct_peers_that_suspend_nothing(tmp_path, monkeypatch):
    async with district(tmp_path) as (hq, north, n1):
        assert (await remove(hq, north, n1)).outdated == ()
        monkeypatch.setattr(hq.node.mesh.support, "release_of", lambda _peer: "0.12.0")
        assert (await remove(hq, north, n1)).outdated == ("north",)


async def test_removal_that_format_10_adopted_suspends_before_any_link(tmp_path):
    async with district(tmp_path) as (hq, north, n1):
        await remove(hq, north, n1)
    path = tmp_path / "north/security/trust.json"
    document = json.loads(path.read_text()) | {"version": 10}
    del document["removals"]
    for entry in document["trusted"]:
        entry.pop("invited", None)
    path.write_text(json.dumps(document))

    async with local_node(NodeProcess.create("north", tmp_path / "north", "")) as node:
        assert node.trust.store.is_suspended(n1.key)
        assert len(await notices(LinkedNode("north", node), PRIVATE)) == 1
