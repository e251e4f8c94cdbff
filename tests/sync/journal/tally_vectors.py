"""Generate tests/vectors/tallies.json from the journal engine.

    python -m tests.sync.journal.tally_vectors

Each case describes what one node stores, in the terms of docs/spec/tallies.md, and has the tally
that the node sends for it. The description is read from the tables, without the code under test.
"""

import json
from pathlib import Path

from identity import cbor
from sync.journal import messages
from sync.journal.entry import is_erasures, leaves_of
from sync.journal.messages import AskTally, Digest, Names, TallyReply
from sync.journal.terms import JournalNode, LinkTerms
from tests.sync.journal.erasing import ErasingMesh, numbered
from tests.sync.journal.tallying import bar, receive, visit

PATH = Path(__file__).parents[2] / "vectors" / "tallies.json"


class Scene(ErasingMesh):
    """A `holder` of the logs of an `author`, and the `peer` for which it computes a tally."""

    def __init__(self):
        super().__init__(5)
        self.holder, self.peer, self.author, self.twin, self.other = self.nodes
        self.leaves = {}  # by log; the holder may lack some of them
        self.trimmed = []

    def write_log(self, count, *, node=None, journal="notes"):
        node = node or self.author
        places = self.append(node, numbered(count), journal=journal)
        log = node.store.log(places[0].log)
        entries = node.store.entries.read(log, places[0].seq, log.size)
        self.leaves.setdefault(log.id, []).extend(leaves_of(list(entries)))
        return places

    def fetch(self):
        visit(self, self.holder, self.author)

    def drop(self, node, last):
        """Delete the entries of a log up to the place `last`, as `keep` does."""
        with node.database.transaction():
            while node.store.log(last.log).removed <= last.seq:
                node.engine.retention.drop("notes", {last.log: last.seq + 1})

    def mark_trimmed(self):
        self.peer.engine.sharing.is_trimmed.fill(lambda _journal: True)
        self.trimmed = ["notes"]

    def case(self, *, is_left_out):
        if is_left_out:
            for author in (self.author, self.twin, self.other):
                bar(self, self.holder, author)
                bar(self, self.peer, author)
        self.connect(self.holder, self.peer)
        self.settle(30)
        store = self.holder.store
        keys = self.holder.database.rows("SELECT key FROM journal_logs ORDER BY key")
        logs = [log for (key,) in keys if not is_erasures((log := store.log(key)).name.journal)]
        (reply,) = receive(self, self.holder, self.peer, AskTally())
        return {
            "trimmed": self.trimmed,
            "logs": [self._described(log, is_left_out=is_left_out) for log in logs],
            "message": messages.encode(reply).hex(),
        }

    def _described(self, log, *, is_left_out):
        rows = self.holder.database.rows
        holes = rows("SELECT start, stop FROM journal_holes WHERE log = ? ORDER BY 1", (log.row,))
        erased = {seq for (seq,) in rows("SELECT seq FROM erasures WHERE log = ?", (log.id,))}
        hashed = rows("SELECT seq FROM journal_tombstones WHERE log = ?", (log.row,))
        previous = log.previous and {
            "epoch": log.previous.epoch.hex(),
            "size": log.previous.size,
            "root": log.previous.root.hex(),
        }
        is_forked = log.frozen_at is not None or log.visible < log.size
        has_tag = is_left_out and not self.trimmed
        return {
            "journal": log.name.journal,
            "node": log.name.author.hex(),
            "id": log.id.hex(),
            "size": log.size,
            "is_compared": not is_left_out,
            "erased": _spans(erased),
            "withheld": _spans({seq for (seq,) in hashed} - erased),
            "holes": list(map(list, holes)),
            "hidden_from": log.visible if is_forked else None,
            "previous": previous,
            "leaves": [leaf.hex() for leaf in self.leaves[log.id]] if has_tag else [],
        }


def _spans(indexes):
    starts = sorted(seq for seq in indexes if seq - 1 not in indexes)
    stops = sorted(seq + 1 for seq in indexes if seq + 1 not in indexes)
    return [[start, stop] for start, stop in zip(starts, stops, strict=True)]


def whole(scene):
    scene.write_log(2)
    scene.fetch()


def erased_entry(scene):
    places = scene.write_log(3)
    scene.fetch()
    scene.erase(scene.holder, places[1])


def erased_tail(scene):
    places = [*scene.write_log(2), *scene.write_log(3)]
    scene.fetch()
    scene.erase(scene.holder, *places[2:])


def all_erased(scene):
    places = scene.write_log(2)
    scene.fetch()
    scene.erase(scene.holder, *places)


def withheld_entry(scene):
    places = scene.write_log(3)
    visit(scene, scene.other, scene.author)
    scene.erase(scene.other, places[0])
    visit(scene, scene.holder, scene.other)


def hole(scene):
    places = scene.write_log(5)
    scene.drop(scene.author, places[2])
    scene.fetch()


def two_logs(scene):
    first = scene.write_log(3)
    scene.author.start(scene.now)
    second = scene.write_log(2)
    scene.fetch()
    scene.erase(scene.holder, first[0], second[0])


def fork(scene):
    """The first log is frozen at index 2, which hides all of the author's next log."""
    author, twin = scene.author, scene.twin
    scene.write_log(2)
    twin.become(author.key, author.database.image(), author.run, scene.now)
    scene.write_log(2)
    author.start(scene.now)
    scene.write_log(3)
    scene.append(twin, ["another history", "of equal size"], author=author.id)
    scene.fetch()
    visit(scene, scene.holder, twin)


def trimmed_hole(scene):
    scene.mark_trimmed()
    hole(scene)


def trimmed_erasure(scene):
    scene.mark_trimmed()
    places = scene.write_log(5)
    scene.fetch()
    scene.erase(scene.holder, places[1], places[4])
    scene.drop(scene.holder, places[2])


def many_hidden(scene):
    places = scene.write_log(1_030)
    scene.fetch()
    scene.erase(scene.holder, *places[2:-1])


def many_hidden_and_trimmed(scene):
    scene.mark_trimmed()
    places = scene.write_log(1_030)
    scene.fetch()
    scene.erase(scene.holder, *places[2:])


def overflow(scene):
    """Three authors in 86 journals. The marks keep the vector short, because they omit the tags."""
    names = [f"j{number}" for number in range(86)]
    scene.mark_trimmed()
    scene.trimmed = names
    for node in scene.nodes:
        node.policy.names = set(names)
    for node in (scene.author, scene.twin, scene.other):
        for journal in names:
            scene.write_log(1, node=node, journal=journal)
        visit(scene, scene.holder, node)


SMALL = (whole, erased_entry, erased_tail, all_erased, withheld_entry, hole, two_logs, fork)
TRIMMED = (trimmed_hole, trimmed_erasure, many_hidden_and_trimmed)


def tallies():
    plans = [(plan, is_left_out) for plan in SMALL + TRIMMED for is_left_out in (False, True)]
    cases = {}
    for plan, is_left_out in (*plans, (many_hidden, False), (overflow, True)):
        scene = Scene()
        plan(scene)
        name = f"{plan.__name__.replace('_', ' ')}, {'left out' if is_left_out else 'compared'}"
        cases[name] = scene.case(is_left_out=is_left_out)
    return cases


def meaning(data):
    """Return what a message says about tallies. Raises JournalError if it is malformed."""
    match message := messages.parse(data):
        case Names():
            terms = LinkTerms.of(message)
            return {
                "names": list(message.names),
                "read_only": sorted(terms.read_only),
                "trimmed": sorted(terms.trimmed),
                "own_writers": sorted(terms.own_writers_only),
                "permits": sorted([journal, node.hex()] for journal, node in terms.permits),
                "writers": sorted([journal, node.hex()] for journal, node in terms.writers),
            }
        case Digest():
            return {"hash": _hex(message.tally)}
        case TallyReply():
            rows = [
                {
                    "journal": row.journal,
                    "node": row.node.hex(),
                    "left_out": row.left_out,
                    "hidden": row.hidden,
                    "fingerprint": row.fingerprint.hex(),
                    "cause": row.cause.value,
                }
                for row in message.rows
            ]
            return {"rows": rows, "hash": _hex(message.hash), "rest": _hex(message.rest)}
    return {}


def _hex(data):
    return None if data is None else data.hex()


def valid_messages(tally):
    """Return one message of each form. `tally` is an encoded one."""
    first, second = bytes([1]) * 32, bytes([2]) * 32
    terms = LinkTerms(
        read_only=frozenset({"news"}),
        trimmed=frozenset({"notes"}),
        own_writers_only=frozenset({"notes"}),
        permits=frozenset({JournalNode("notes", first), JournalNode("news", second)}),
        writers=frozenset({JournalNode("notes", second)}),
    )
    return {
        "names": messages.encode(terms.added_to(Names(("news", "notes")))),
        "names with unknown marks": messages.encode(Names(("notes",), marks=b"\xf9")),
        "names with zero marks": messages.encode(Names(("notes",), marks=b"\0")),
        "digest": messages.encode(Digest(bytes(32), tally=messages.parse(tally).hash)),
        "digest while computing": messages.encode(Digest(bytes(32), tally=messages.COUNTING)),
        "digest after a discard": messages.encode(Digest(bytes(32), has_discarded=True)),
        "ask tally": messages.encode(AskTally()),
        "tally": tally,
        "empty tally": messages.encode(TallyReply()),
    }


def malformed_messages():
    key, eight = bytes(32), bytes(8)
    row = ["notes", key, 1, 0, eight, 0]
    names = {0: 0, 1: ["notes"]}

    def with_item(index, value):
        return {0: 15, 1: [[*row[:index], value, *row[index + 1 :]]]}

    maps = {
        "more marks than names": {**names, 5: b"\1\1"},
        "empty marks": {**names, 5: b""},
        "empty permits": {**names, 6: b""},
        "a permit of 32 bytes": {**names, 6: key},
        "a permit for an unlisted journal": {**names, 6: b"\1" + key},
        "a writer in an unlisted journal": {**names, 7: b"\1" + key},
        "257 permits": {**names, 6: (b"\0" + key) * 257},
        "a hash of 7 bytes": {0: 1, 1: key, 3: bytes(7)},
        "a request with a field": {0: 14, 1: 0},
        "a tally without field 1": {0: 15},
        "an empty hash in a tally": {0: 15, 1: [], 2: b""},
        "a tally with an unknown field": {0: 15, 1: [], 4: eight},
        "a repeated row": {0: 15, 1: [row, row]},
        "rows out of order": {0: 15, 1: [row, ["news", *row[1:]]]},
        "a short row": {0: 15, 1: [row[:-1]]},
        "a row of an erasure log": with_item(0, "notes/erasures"),
        "a key of 31 bytes": with_item(1, bytes(31)),
        "a size above 2^40": with_item(2, 2**40 + 1),
        "a negative count": with_item(3, -1),
        "a fingerprint that is a number": with_item(4, 1),
        "an unknown cause": with_item(5, 3),
    }
    return {name: cbor.dumps(fields) for name, fields in maps.items()}


def generated():
    cases = tallies()
    valid = valid_messages(bytes.fromhex(cases["erased entry, compared"]["message"]))
    return {
        "source": "our own; from tests/sync/journal/tally_vectors.py, for docs/spec/tallies.md",
        "licence": "Apache-2.0",
        "about": "Ranges are [start, stop). A log has `leaves` only if its fingerprint has a tag.",
        "tallies": cases,
        "messages": {
            name: {"data": data.hex(), "says": meaning(data)} for name, data in valid.items()
        },
        "malformed": {name: data.hex() for name, data in malformed_messages().items()},
    }


def formatted(value, depth=0):
    """Format JSON with one line for each log, since indenting its fields would double the file."""
    if depth == 4 or not isinstance(value, dict | list) or not value:
        return json.dumps(value)
    indent = "\n" + " " * (depth + 1)
    if isinstance(value, list):
        if not isinstance(value[0], dict):
            return json.dumps(value)
        return f"[{','.join(indent + formatted(item, depth + 1) for item in value)}{indent[:-1]}]"
    items = (f"{indent}{json.dumps(key)}: {formatted(value[key], depth + 1)}" for key in value)
    return f"{{{','.join(items)}{indent[:-1]}}}"


if __name__ == "__main__":
    PATH.write_text(formatted(generated()) + "\n")
