"""Helpers that the tests of records share."""

from sync.journal.content import PATCH_MARK
from sync.journal.redaction import MARK, Redaction
from sync.records.index import RecordIndex
from sync.records.schema import RECORDS_SCHEMA


def index_of(node):
    node.database.create(RECORDS_SCHEMA)
    return RecordIndex(node.database, "notes")


def sign(mesh, node, record_id, patches, author=None):
    texts = list(map(str, patches))
    with node.database.transaction():
        node.engine.append_batch(
            "notes",
            author or node.id,
            tag=record_id,
            texts=texts,
            originator=PATCH_MARK,
            now=mesh.now,
        )
        mesh.perform(node, node.engine.flush(mesh.now))


def hiding(secret, searched):
    def text(text):
        searched.append(text)
        return text.replace(secret, MARK)

    return Redaction(text, "fingerprint")


def mutated(random, value):
    if random.random() < 0.08:
        return random.choice(
            [None, True, -1, 2**53, 1.5, float("nan"), "", "\ud800", [], [1], {}, {"_": 1}]
        )
    if isinstance(value, dict):
        return {key: mutated(random, item) for key, item in value.items() if random.random() < 0.97}
    return [mutated(random, item) for item in value] if isinstance(value, list) else value
