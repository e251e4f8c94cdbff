"""The index equals a merge of the visible entries, whatever happens between its steps."""

from itertools import islice
from random import Random

import pytest

from sync.journal.entry import EntryPlace
from sync.records import index as indexing
from sync.records import merge
from sync.records.changes import checked_values
from sync.records.index import finish
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import Patch
from sync.records.positions import changes_after
from sync.records.writing import ChangeRequest, plan_writes
from tests.sync.journal.erasing import ErasingMesh, remove_all
from tests.sync.records.patching import index_of, sign


def update(mesh, node, record_id, fields, author=None):
    request = ChangeRequest(record_id, checked_values(fields), force=True)
    (plan,) = finish(plan_writes(index_of(node), [request], now_ms=0))
    sign(mesh, node, record_id, plan.patches, author)


@pytest.mark.parametrize("seed", range(6))
def test_index_and_its_changes_follow_the_entries(monkeypatch, seed):
    monkeypatch.setattr(merge, "LOGS_KEPT", 0)
    monkeypatch.setattr(indexing, "ROWS_MAX", 2)
    monkeypatch.setattr(indexing, "MERGED_BYTES_MAX", 1)
    random = Random(seed)
    mesh = ErasingMesh(1)
    (node,) = mesh.nodes
    index = index_of(node)
    steps = index.refresh_all()
    mirror = dict.fromkeys("ab", "")
    position = 0
    for step in range(150):
        entries = node.view.read("notes", limit=1_000, now_ms=mesh.now.wall_ms)
        (kind,) = random.choices(
            ["write", "restart", "erase", "remove", "work", "check"], [30, 20, 10, 1, 20, 15]
        )
        if kind == "write":
            rank = random.randint(1, 30)
            seen = {old.cursor.log.hex(): rank - 1 for old in entries if random.random() < 0.3}
            patch = Patch(rank, checked_values({"x": step}), {"x": seen})
            sign(mesh, node, random.choice("ab"), [patch])
        elif kind == "restart":  # returning to an old log stands for its late arrival
            node.start(mesh.now, run=bytes([random.randrange(3)]) * 16)
        elif kind == "erase" and entries:
            cursor = random.choice(entries).cursor
            mesh.erase(node, EntryPlace(cursor.log, cursor.seq))
        elif kind == "remove":
            remove_all(node)
        elif kind == "work":
            list(islice(steps, random.randrange(8)))
        else:
            finish(steps)
            finish(index.refresh_all())
            steps = index.refresh_all()
            for number, record_id in changes_after(index, position, 10):
                mirror[record_id] = index.merged(record_id).version
                position = number
            for record_id, version in mirror.items():
                expected = MergedRecord.of(
                    PlacedPatch(
                        seen.cursor.log.hex(), seen.cursor.seq, Patch.parse(seen.entry.text)
                    )
                    for seen in entries
                    if seen.entry.tag == record_id
                )
                assert version == expected.version


def test_fork_takes_back_values_until_it_is_accepted():
    mesh = ErasingMesh(2)
    author, twin = mesh.nodes
    update(mesh, author, "a", {"x": "common"})
    twin.become(author.key, author.database.image(), author.run, mesh.now)
    update(mesh, twin, "a", {"x": "right"}, author.id)
    update(mesh, author, "a", {"x": "left"})
    author.start(mesh.now)
    update(mesh, author, "b", {"x": "later"})
    index = index_of(author)

    def changed(after):
        finish(index.refresh_all())
        return [index.merged(name).winner("x").text for _, name in changes_after(index, after, 9)]

    assert changed(0) == ['"left"', '"later"']
    position = changes_after(index, 0, 9)[-1][0]
    mesh.link(author, twin)
    assert changed(position) == ['"common"', "null"]
    author.engine.accept_fork(author.id)
    assert changed(position + 2) == ['"later"']


def test_update_does_not_read_the_history_of_many_logs(monkeypatch):
    mesh = ErasingMesh(1)
    (node,) = mesh.nodes
    parsed = []
    parse = Patch.parse
    monkeypatch.setattr(Patch, "parse", lambda text: parsed.append(text) or parse(text))
    for run in range(60):
        node.start(mesh.now)
        update(mesh, node, "a", {"x": run})
    assert len(parsed) < 65
    assert len(index_of(node).merged("a").fields["x"].replaced) == merge.LOGS_KEPT + 1
