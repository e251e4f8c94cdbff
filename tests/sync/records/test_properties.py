"""Seeded histories, against an oracle that knows what each writer had, without `seen`."""

import json
from random import Random

import pytest

from sync.errors import RecordRefused
from sync.journal import content
from sync.journal.entry import Entry
from sync.records import changes
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import DELETE, DELETED, NULL, FieldValue, Patch
from tests.sync.records.patching import mutated
from tests.sync.records.versions import shown_by

KINDS = ["write"] * 5 + ["sync"] * 3 + ["some", "lose", "restart", "backup", "restore"]
FILE = content.EntryFile("roof.jpg", "image/jpeg", 3, "0" * 64)


class History(list):
    """All patches that were written. A patch's `seq` is its index here."""

    def merge(self, seqs):
        return MergedRecord.of(self[seq] for seq in seqs)

    def write(self, had, values, log, clock):
        floor = max([clock, *(old.patch.rank for old in self if old.log == log)])
        (patch,) = changes.make_patches("17", self.merge(had), values, own_log=log, floor=floor)
        self.append(PlacedPatch(log, len(self), Patch.parse(str(patch))))
        return len(self) - 1


def some(random, seqs, share=0.5):
    return {seq for seq in sorted(seqs) if random.random() < share}


def run_three_nodes(random):
    """Return the history, what each write saw, and what it knew through stored patches."""
    history = History()
    stored = [set(), set(), set()]
    backups = stored.copy()
    logs = list("abc")
    saw = {}
    had = {}
    for step, kind in enumerate(random.choices(KINDS, k=50)):
        node, peer = random.sample(range(3), 2)
        mine = stored[node]
        if kind == "write":
            values = dict.fromkeys(random.choice(["x", "y", "xy", ""]), FieldValue.of(step))
            own = {old.seq for old in history if old.log == logs[node]}
            new = history.write(mine, values or DELETE, logs[node], random.randrange(50))
            for name in {*values, DELETED}:
                known = {seq for seq in mine | own if (seq, name) in saw}
                saw[new, name] = known.union(*(saw[seq, name] for seq in known))
                had[new, name] = known.union(*(had[seq, name] for seq in known & mine))
            stored[node] = mine | {new}
        elif kind in {"sync", "some"}:
            stored[node] = mine | some(random, stored[peer], 1 if kind == "sync" else 0.5)
        elif kind == "lose":
            stored[node] = some(random, mine)
        elif kind == "backup":
            backups[node] = mine
        else:
            logs[node] = f"run{step}"
            stored[node] = backups[node] if kind == "restore" else mine
    return history, saw, had


@pytest.mark.parametrize("older_max", [0, changes.OLDER_MAX])
def test_no_write_vanishes_unseen(monkeypatch, older_max):
    monkeypatch.setattr(changes, "OLDER_MAX", older_max)
    for random in map(Random, range(40)):
        history, saw, had = run_three_nodes(random)
        all_fit = len({placed.log for placed in history}) <= older_max + 1
        for share in (1, 0.7, 0.3):
            here = sorted(some(random, range(len(history)), share))
            record = history.merge(here)
            assert history.merge(random.sample(here * 2, 2 * len(here))) == record, "diverged"
            assert MergedRecord.load(record.dump()) == record
            for name in {name for seq, name in saw if seq in here}:
                writes = {seq for seq in here if (seq, name) in saw}
                shown = {write.seq for write in record.current(name)}
                seen = set().union(*(saw[seq, name] for seq in writes))
                assert writes - seen <= shown, "a write vanished unseen"
                assert max(record.current(name)).seq not in seen, "an old value won"
                assert share < 1 or not shown & seen, "a false conflict without a gap"
                assert not (all_fit and any(shown & had[seq, name] for seq in writes))


def post_form(random, history, arrivals, deletes):
    """Post a whole form of an earlier state, check the outcome, and return what it writes."""
    count = random.randint(max(1, len(arrivals) - 3), len(arrivals))
    form = history.merge(arrivals[:count])
    if not form.is_visible:
        return None
    posted = {name: form.winner(name) for name in "xyz"}
    posted[random.choice("xyz")] = FieldValue.of(random.choice([None, 0, 1, True, "", [1]]))
    edits = {name: value for name, value in posted.items() if value != form.winner(name)}
    wanted = random.choice([edits] * 5 + [posted, DELETE])
    is_stale = any(
        wanted is DELETE or seq in deletes or history[seq].patch.values.keys() & wanted
        for seq in arrivals[count:]
    )
    record = history.merge(arrivals)
    shown = shown_by("17", form.version, (history[seq] for seq in arrivals))
    try:
        if wanted is DELETE:
            written = changes.plan_delete("17", record, form.version)
        else:
            written = changes.plan_update("17", record, shown, posted, force=wanted is posted)
    except RecordRefused:
        assert is_stale, "a form was refused without cause"
        return None
    assert not is_stale, "a form replaced what its user had not seen"
    assert written == (wanted or None), "a form wrote a field that was not edited"
    return written


def test_whole_forms_write_only_their_edits():
    for random in map(Random, range(25)):
        history = History()
        past = {history.write([], {"x": NULL}, "first", 0): set()}
        nodes = [[0], [0], [0]]
        for step in range(30):
            node, peer = random.sample(range(3), 2)
            mine = nodes[node]
            if random.random() < 0.4:
                mine += sorted({*nodes[peer]} - {*mine})
            newest = set(mine).difference(*(past[seq] for seq in mine))
            deletes = {seq for seq in newest if history[seq].patch.is_delete}
            record = history.merge(mine)
            assert record.is_visible == (deletes != newest), "a delete hid an unseen edit"
            assert (DELETED in record.conflicts()) == (set() < deletes < newest)
            if values := post_form(random, history, mine, deletes):
                new = history.write(mine, values, f"{node}/{step // 5}", random.randrange(50))
                past[new] = set(mine)
                mine.append(new)
                assert not history.merge(mine).conflicts().keys() & {DELETED, *values}


def test_forged_patches_merge_as_specified_and_can_be_overwritten():
    for random in map(Random, range(200)):
        history = History()
        for seq in range(8):
            rank = random.randint(1, 5)
            seen = {"x": {random.choice("abc"): random.randrange(rank)}}
            history.append(PlacedPatch(random.choice("abc"), seq, Patch(rank, {"x": NULL}, seen)))
        limits = [{**patch.seen["x"], log: patch.rank - 1} for log, _, patch in history]
        current = {
            seq
            for log, seq, patch in history
            if all(patch.rank > limit.get(log, 0) for limit in limits)
        }
        assert {write.seq for write in history.merge(range(8)).current("x")} == current
        history.write(range(8), {"x": NULL}, "a", 0)
        assert [write.seq for write in history.merge(range(9)).current("x")] == [8]


def test_parsers_accept_any_text():
    random = Random(1)
    samples = [str(Patch(7, {"x": FieldValue.of(value)}, {"x": {"a": 5}})) for value in (FILE, [1])]
    samples.append(content.text_with_files("é", [FILE]))
    assert content.content_of("me +2", "t", samples[-1]) == ("me", "é", None, (FILE,))
    for sample in samples * 700:
        text = json.dumps(mutated(random, json.loads(sample)), separators=(",", ":"))
        text = random.choice([text] * 8 + [text[:-3], text[:13] + '"set":' + "[" * 9_000])
        for mark in ("", content.FILES_MARK, content.PATCH_MARK):
            found = content.content_of(f"me{mark}", "t", text)
            assert found.originator == "me"
            content.text_with_files(found.text, found.files)  # fails for what is not Unicode
        if patch := Patch.parse(text):
            assert Patch.parse(str(patch)) == patch
            assert len(found.files) == sum(value.is_file for value in patch.values.values())


def test_fast_field_access_agrees_with_the_parser():
    random = Random(1)
    for _ in range(300):
        texts = [random.choice("aé€") * random.randrange(size) for size in (128, 128, 400)]
        data = Entry(random.choice([1, 2**50]), bytes(16), *texts).encode()
        assert [Entry.field_of(data, name) for name in ("originator", "tag", "text")] == texts
