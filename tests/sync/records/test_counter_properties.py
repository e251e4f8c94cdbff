"""Seeded histories of one counter or set on four nodes, against `CounterOracle`."""

import json
from random import Random

import pytest

from sync.records import accumulator, merge
from sync.records.changes import checked_operations, checked_values, make_patches
from sync.records.merge import MergedRecord, PlacedPatch
from sync.records.patch import DELETE, RESET, Patch
from testnet.world.counter_oracle import CounterOracle
from tests.sync.records import planted
from tests.sync.records.patching import mutated

SEEDS = range(24)
STEP_MS = 60_000
SKEWS_MS = [0, 0, 0, 0, 40 * STEP_MS, -40 * STEP_MS, 200 * STEP_MS, 10**12]


class Node:
    """Keeps only a dumped state, as the index does. An old node writes as 0.10 does."""

    def __init__(self, name, skew_ms, oracle):
        self.name = name
        self.skew_ms = skew_ms
        self.oracle = oracle
        self.is_old = name == "d"
        self.runs = 0
        self.backup = {}
        self.restart()
        self.hold({})

    def restart(self):
        self.runs += 1
        self.log = f"{self.name}{self.runs}"
        self.seq = self.floor = 0

    def hold(self, patches):
        self.held = dict(patches)
        self.record = MergedRecord.of(self.held.values())

    def receive(self, patches):
        for placed in patches:
            if placed[:2] not in self.held:
                self.held[placed[:2]] = placed
                self.record.add(placed)
        if not self.record.is_exact:
            self.record = self.record.restarted()
            for placed in self.held.values():
                self.record.add(placed)
            assert self.record.is_exact, "two passes were not enough"
        self.record = MergedRecord.load(self.record.dump())

    def shown_by_old(self):
        return json.loads(max(self.record.current("x")).value.text)

    def write(self, now_ms, verb, value):
        at_ms = now_ms + self.skew_ms
        apply = checked_operations({"x": {verb: value}} if verb in {"add", "members"} else {})
        changes = DELETE if verb == "delete" else apply or checked_values({"x": value})
        floor = max(at_ms, self.floor)
        (patch,) = make_patches("r", self.record, changes, apply, own_log=self.log, floor=floor)
        if self.is_old:
            patch.seen.pop(RESET, None)
        placed = PlacedPatch(self.log, self.seq, Patch.parse(str(patch)).dated(at_ms))
        if verb != "delete":
            order = (patch.rank, self.log, self.seq)
            self.oracle.wrote(order, verb, value, self.held, at_ms=at_ms, is_old=self.is_old)
        self.seq += 1
        self.floor = patch.rank
        self.receive([placed])

    def check(self):
        assert not (fault := self.oracle.fault(self.record, self.held)), fault
        if self.record.current("x") and not isinstance(shown := self.shown_by_old(), dict):
            assert shown == json.loads(self.record.winner("x").text), "0.10 shows a wrong value"


def write_something(random, node, now_ms, verb, amounts):
    roll = random.random()
    if roll < 0.03 and node.is_old and node.record.current("x"):
        node.write(now_ms, "set", node.shown_by_old())
    elif roll < 0.15:
        counts = amounts if verb == "add" else [random.sample("uvw", 2)]
        node.write(now_ms, "set", random.choice([*counts, *counts, None]))
    elif roll < 0.18:
        node.write(now_ms, "delete", None)
    elif not node.is_old:
        members = {member: random.random() < 0.5 for member in random.sample("uvwxyz", 2)}
        node.write(now_ms, verb, random.choice(amounts) if verb == "add" else members)


def run(seed):
    random = Random(seed)
    oracle = CounterOracle("x")
    nodes = [Node(name, random.choice(SKEWS_MS), oracle) for name in "abcd"]
    verbs = random.choice([["add"], ["add"], ["members"], ["add", "members"]])
    amounts = random.choice([[-2, 1, 5], [0.1, 0.2, -1], ["2.50", "-0.05", 3, 0.1]])
    sides = dict.fromkeys(nodes, 0)
    events = ["write", "sync", "partition", "restart", "backup", "restore", "erase"]
    weights = [45, 25, 5, 17, 3, 2, 3 if seed % 2 else 0]
    for step, event in enumerate(random.choices(events, weights, k=100), 100):
        node = random.choice(nodes)
        if event == "write":
            write_something(random, node, step * STEP_MS, random.choice(verbs), amounts)
        elif event == "sync":
            peer = random.choice([peer for peer in nodes if sides[peer] == sides[node]])
            count = round(len(peer.held) * random.choice([0.3, 0.9, 1, 1]))
            node.receive(random.sample(list(peer.held.values()), count))
        elif event == "partition":
            sides = {peer: random.randrange(2) for peer in nodes}
        elif event == "backup":
            node.backup = dict(node.held)
        elif event != "erase":
            node.restart()
            node.hold(node.backup if event == "restore" else node.held)
        elif node.held:
            erased = random.choice(list(node.held))
            for peer in random.sample(nodes, random.choice([1, 4])):
                peer.hold({place: placed for place, placed in peer.held.items() if place != erased})
        node.check()
    everything = [placed for node in nodes for placed in node.held.values()]
    for node in nodes:
        node.receive(random.sample(everything, len(everything)))
        node.check()
    records = [node.record for node in nodes]
    views = [(r.version, r.winners(), r.conflicts(), r.size_bytes, r.places()) for r in records]
    assert all(view == views[0] for view in views), "diverged"


@pytest.mark.parametrize("seed", SEEDS)
def test_merge_agrees_with_the_oracle(monkeypatch, seed):
    if seed % 3:  # the state forgets as much as it can
        monkeypatch.setattr(merge, "LOGS_KEPT", 1)
        monkeypatch.setattr(accumulator, "EXCLUDED_KEPT", 0)
        monkeypatch.setattr(accumulator, "COPIED_LOGS_MAX", 4)
    run(seed)


@pytest.mark.parametrize(
    ("breaking", "symptom"),
    [
        (planted.late_count_drops_later_additions, "a wrong value"),
        (planted.old_write_hides_additions, "a silent loss"),
        (planted.version_omits_replaced_additions, "a reused version"),
        (planted.fast_clock_hides_a_count, "a silent loss"),
        (planted.inherited_rank_hides_a_count, "a silent loss"),
    ],
)
def test_oracle_notices_a_planted_bug(monkeypatch, breaking, symptom):
    breaking(monkeypatch)
    with pytest.raises(AssertionError, match=symptom):
        list(map(run, SEEDS))


def test_forged_operations_merge_alike_in_any_order():
    random = Random(1)
    values = [{"add": 2}, {"add": "1E+3"}, {"members": {"a": True, "b": False}}, ["b"], 7, {}]
    for _ in range(200):
        patches = []
        for seq in range(6):
            marks = random.sample(["_apply", "_apply", "_reset", "x"], 2)
            name = random.choice(["x"] * 9 + ["_deleted"])
            fields = {
                "rank": random.randint(1, 4),
                "seen": {mark: {name: 0, "a": 0} for mark in marks},
                "set": {name: mutated(random, random.choice(values)) if name == "x" else True},
            }
            if patch := Patch.parse(json.dumps(fields)):
                patches.append(PlacedPatch(random.choice("ab"), seq, patch))
        one = MergedRecord.of(patches)
        other = MergedRecord.load(MergedRecord.of(patches[::-1]).dump())
        assert (one.winners(), one.conflicts()) == (other.winners(), other.conflicts())
        assert (one.version, one.size_bytes) == (other.version, other.size_bytes)
