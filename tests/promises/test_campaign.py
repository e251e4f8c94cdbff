"""A vaccination campaign on seven real nodes survives a theft, an erasure, a move and a closure.

The commands are those of docs/howto/sites.md, and those that the nodes print.
"""

import datetime
import json
import re
import shlex
import subprocess
import time
from collections import defaultdict

import pytest

from tests import forks
from tests.promises import world
from tests.promises.journal_erasing import files_with, new_secret, wait_purged
from tests.promises.world import WAIT_S, wait_until

pytestmark = pytest.mark.slow("extended")

NAMES = ("ministry", "north", "south", "n1", "n2", "s1", "s2")
PUBLIC = ("catalog", "stock", "tally")
NORTH = ("patients-north", "doses-north")
SOUTH = ("patients-south", "doses-south")
COMMANDS_MAX = 10


class Campaign:
    """The nodes, and a model of what the honest people have written, in plain dictionaries."""

    def __init__(self, path):
        self.path = path
        self.nodes = [world.node(path, name) for name in NAMES]
        self.ministry, self.north, self.south, self.n1, self.n2, self.s1, self.s2 = self.nodes
        self.model = defaultdict(dict)
        self.commands = []  # those of the move and the closure

    def write(self, node, journal, record_id, photo=None, **fields):
        words = [f"{name}={value}" for name, value in fields.items()]
        if photo:
            file = self.path / "photo.jpg"
            file.write_text(photo)
            words += ["--file", f"photo={file}"]
            fields["photo"] = photo
        node.must("records", "update", journal, record_id, *words)
        self.model[journal].setdefault(record_id, {}).update(fields)

    def add(self, node, journal, amount):
        node.must("records", "update", journal, "mmr", "--add", f"n={amount}", "--create")
        self.model[journal].setdefault("mmr", {"n": 0})["n"] += amount

    def vaccinate(self, node, district, patient):
        self.write(node, f"patients-{district}", patient, name=new_secret(), photo=new_secret())
        self.write(node, f"doses-{district}", f"{patient}-1", patient=patient)
        self.add(node, "stock", -1)
        self.add(node, "tally", 1)

    def shown(self, node, journal):
        """Return a node's records, with the contents of each photo in place of its description."""
        listed = node.must("records", "list", journal, "--json").objects
        records = {record["id"]: record["value"] for record in listed}
        copy = self.path / "copy"
        for record_id, fields in records.items():
            if "photo" in fields:
                copy.unlink(missing_ok=True)
                node.type("records", "save", journal, record_id, "photo", "--output", str(copy))
                fields["photo"] = copy.exists() and copy.read_text()
        return records

    def wait_equal(self, journals, *nodes):
        for node in nodes:
            for journal in journals:
                wait_until(
                    lambda at=node, name=journal: self.shown(at, name) == self.model[name],
                    f"{self.model[journal]} in {journal} on {node.name}",
                )

    def counted(self, node, *arguments, stdin=b""):
        self.commands.append(arguments)
        done = node.type(*arguments, stdin=stdin)
        assert done.code == 0, done
        return done


def rights(*journals):
    return [
        f"--read-only={journal}" if journal == "catalog" else f"--allow=journal:{journal}"
        for journal in journals
    ]


def printed(start, text):
    """Return the arguments of the one command in `text` that begins with `start`."""
    (command,) = re.findall(rf"akshi-node (?:--home \S+ )?({start}[^;)\n]*)", text)
    return shlex.split(command)


def status(node):
    done = node.must("status")
    return done.out + done.err


def switch_on(node):
    node.start(listen=node.address)


def open_sites(campaign):
    for inviter, invitees, private in (
        (campaign.ministry, (campaign.north, campaign.south), ()),
        (campaign.north, (campaign.n1, campaign.n2), NORTH),
        (campaign.south, (campaign.s1, campaign.s2), SOUTH),
    ):
        for invitee in invitees:
            made = inviter.must("invite", "--name", invitee.name, *rights(*PUBLIC, *private))
            assert invitee.join(made.out, "--name", inviter.name).code == 0
    campaign.write(campaign.ministry, "catalog", "mmr", name="Measles", photo=new_secret())
    campaign.add(campaign.ministry, "stock", 100)
    campaign.vaccinate(campaign.n1, "north", "ada")
    campaign.vaccinate(campaign.n2, "north", "bea")
    campaign.vaccinate(campaign.s1, "south", "cy")
    campaign.wait_equal(PUBLIC, campaign.ministry, campaign.north)
    campaign.wait_equal(NORTH, campaign.north, campaign.n2)


def steal_n1(campaign):
    ministry, north, n1 = campaign.ministry, campaign.north, campaign.n1
    stolen_at = datetime.datetime.now().isoformat()
    time.sleep(0.01)  # arrivals are in milliseconds
    n1.must("records", "update", "stock", "mmr", "--add", "n=-50")
    n1.must("records", "update", "patients-north", "ada", "name=forged")
    wait_until(lambda: campaign.shown(ministry, "stock") != campaign.model["stock"], "a theft")
    wait_until(lambda: "forged" in north.must("records", "list", NORTH[0]).out, "a forgery")
    north.process.stop()
    ministry.must("trust", "remove", "north/n1", "--undo-after", stolen_at, "--yes")
    campaign.vaccinate(campaign.n2, "north", "dan")
    campaign.vaccinate(campaign.s2, "south", "eve")
    switch_on(north)
    wait_until(lambda: "if it was not stolen" in status(north), "the suspension")
    campaign.vaccinate(north, "north", "fay")
    assert "may show a thief's edits" in north.must("records", "list", NORTH[0]).err
    north.must(*printed("trust remove", status(north)), "--yes")
    campaign.wait_equal(NORTH, north, campaign.n2)


def erase_bea(campaign):
    """Erase a patient while the laptop that registered her is off. Return her secrets."""
    north, n2 = campaign.north, campaign.n2
    n2.process.stop()
    erase = ("records", "erase", NORTH[0], "bea", "--yes")
    north.must(*erase)
    secrets = campaign.model[NORTH[0]].pop("bea").values()
    switch_on(n2)
    wait_until(lambda: "destroy their hidden copies within" in north.must(*erase).out, "a timer")
    return secrets


def move_n2(campaign):
    """Move a laptop with unsent work while its district is off, as the consent's hint says."""
    north, south, n2 = campaign.north, campaign.south, campaign.n2
    consent = campaign.counted(north, "trust", "move", "n2", "--to", "south")
    invite = [word.replace("NAME", "n2") for word in printed("invite", consent.err)]
    # On a busy machine, the consent can take longer than `invite` waits for it.
    wait_until(lambda: south.type(*invite).code == 0, "the consent's arrival")
    made = campaign.counted(south, *invite, *rights(*SOUTH))
    north.process.stop()
    campaign.vaccinate(n2, "north", "gus")
    joined = campaign.counted(n2, "join", "--move", "--name", "south", stdin=made.out.encode())
    campaign.wait_equal(PUBLIC, campaign.ministry)
    switch_on(north)
    return joined


def hand_over(campaign):
    north, south = campaign.north, campaign.south
    made = campaign.counted(north, "invite", "--name", "south", "--equal")
    campaign.counted(south, "join", "--name", "north", stdin=made.out.encode())
    north.wait_linked(campaign.n2)
    saved = campaign.path / "undone.jsonl"
    arguments = ("journal", "hand-over", *NORTH, "--to", "south", "--output", str(saved))
    campaign.commands.append(arguments)
    command = [*north.process.command, *arguments, "--home", str(north.home)]
    with forks.Fork(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as waiting:
        try:
            wait_until(lambda: status(south).count("offered by north") == len(NORTH), "the offers")
            campaign.counted(south, "journal", "accept", *NORTH)
            out, err = waiting.communicate(timeout=WAIT_S)
        finally:
            waiting.kill()
    assert b"south has every entry and file" in out, err
    assert printed("trust move", err.decode()) == ["trust", "move", "n2", "--to", "south"]
    lines = map(json.loads, saved.read_text().splitlines())
    assert {(line["id"], line["outcome"]) for line in lines} == {
        ("ada", "undone"),
        ("bea", "erased"),
    }


@pytest.mark.parametrize("moves_first", [True, False], ids=["move-first", "handover-first"])
def test_every_remaining_site_equals_the_model(moves_first):
    with world.directory() as path:
        campaign = Campaign(path)
        ministry, north, south, n1, n2, s1, s2 = campaign.nodes
        with world.running(*campaign.nodes):
            open_sites(campaign)
            steal_n1(campaign)
            erased = erase_bea(campaign)
            if moves_first:
                joined = move_n2(campaign)
                assert "'doses-north' stays with north, and has 1 unsent entry" in joined.err
                hand_over(campaign)
                campaign.wait_equal(NORTH, n2)
            else:
                hand_over(campaign)
                campaign.vaccinate(south, "north", "ida")
                campaign.wait_equal(NORTH, n2)
                assert "stays with" not in move_n2(campaign).err
            north.process.stop()
            for node in (south, ministry, n2):
                campaign.counted(node, "trust", "remove", "north")
            assert len(campaign.commands) <= COMMANDS_MAX, campaign.commands

            campaign.vaccinate(n2, "south" if moves_first else "north", "hal")
            campaign.wait_equal(PUBLIC, ministry, south, n2, s1, s2)
            campaign.wait_equal(SOUTH, south, n2, s1, s2)
            campaign.wait_equal(NORTH, south, n2)
            writers = ("journal", "writers", "stock")
            wait_until(lambda: "south/n2" in ministry.must(*writers).out, "the laptop's new path")
            assert n2.type("records", "update", "catalog", "mmr", "name=free").code != 0
            assert "fay" not in n1.must("records", "list", NORTH[0]).out
            assert not files_with(ministry, campaign.model[NORTH[0]]["ada"]["name"])
            assert not re.search("patients|doses", ministry.must("journal", "list").out)

            if moves_first:  # the journal stayed behind, so no upstream's erasure destroys its copy
                wait_until(lambda: "journal erase" in status(n2), "the hidden copy in status")
                n2.must(*printed("journal erase", status(n2)), "--yes")
            else:
                wait_until(lambda: "journal erase" not in status(n2), "the copy's timer")
                n2.must("records", "erase", NORTH[0], "bea", "--yes")
            for node in (ministry, south, n2, s1, s2):
                wait_until(lambda at=node: "to fix" not in status(at), f"{node.name} in order")
                for secret in erased:
                    wait_purged(node, secret)
