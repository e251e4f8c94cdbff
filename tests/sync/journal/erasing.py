"""A mesh of journal engines that support erasures."""

from sync.journal import messages
from sync.journal.check import check_journals
from sync.journal.entry import ERASURES, Entry, EntryPlace, LogName, tombstone_of
from sync.journal.erasures import ERASED_MAX
from sync.journal.messages import Misbehaved, Received
from tests.sync.journal_mesh import NETWORK, Mesh

TEXTS = ["before", "hunter2", "after"]
OTHERS = ["before", "after"]


class ErasingMesh(Mesh):
    def link(self, one, two, *, seconds=30):
        self.connect(one, two)
        self.settle(seconds)

    def append(self, node, texts=TEXTS, *, author=None, journal="notes"):
        """Write `texts` as one batch, and return their places."""
        author = author or node.id
        with node.database.transaction():
            node.engine.append_batch(
                journal, author, tag="", texts=texts, originator="", now=self.now
            )
            self.perform(node, node.engine.flush(self.now))
        self.settle()
        log = node.store.log(LogName(journal, author, node.run).id)
        return [EntryPlace(log.id, seq) for seq in range(log.size - len(texts), log.size)]

    def erase(self, node, *places, journal="notes"):
        for first in range(0, len(places), ERASED_MAX):
            with node.database.transaction():
                part = places[first : first + ERASED_MAX]
                self.perform(node, node.engine.erase(journal, part, self.now))
        self.settle()

    def sign_records(self, node, *texts, author=None, journal="notes"):
        """Add any texts to an erasure log, which an honest node would not."""
        with node.database.transaction():
            for text in texts:
                record = Entry(
                    node.engine.clock.tick(self.now.wall_ms), bytes(16), "", "", str(text)
                )
                node.store.pending.append(journal + ERASURES, author or node.id, record)
            node.engine.may_have_unsealed = True
            self.perform(node, node.engine.flush(self.now))
        self.settle(30)

    def send(self, sender, receiver, message):
        return receiver.handle(Received(sender.id, messages.encode(message)), self.now)

    def messages_to(self, node, kind):
        parsed = (messages.parse(body) for _, target, body in self.sent if target == node.id)
        return [message for message in parsed if isinstance(message, kind)]

    def assert_has(self, node, texts, *, erased=0, missing=0):
        assert node.texts(self.now) == texts
        assert node.view.counts("notes")["entries"] == len(texts)
        assert (node.view.erased("notes"), node.view.absent("notes")[1]) == (erased, missing)
        check = check_journals(node.database, network=NETWORK, journal="notes")
        assert (check.is_sound, check.entries) == (True, len(texts))
        assert not any(isinstance(effect, Misbehaved) for effect in node.effects)

    def assert_idle(self):
        self.settle(30)
        self.sent.clear()
        self.settle(30)
        assert {type(messages.parse(body)) for _, _, body in self.sent} == {messages.Digest}


def whole_log(node, log_id, *, hashed=()):
    """Return a message with all of a log, and tombstones at the indexes `hashed`."""
    log = node.store.log(log_id)
    stored = enumerate(node.store.entries.read(log, 0, log.size))
    entries = tuple(tombstone_of(data) if seq in hashed else data for seq, data in stored)
    return messages.Entries(log_id, 0, entries, node.store.checkpoint_over(log, log.size - 1).raw)


def erasure_log(node):
    return LogName("notes" + ERASURES, node.id, node.run).id


def numbered(count):
    return [f"entry {number}" for number in range(count)]


def remove_all(node):
    sizes = {log.log: log.size for log in node.view.logs("notes")}
    with node.database.transaction():
        while sizes:
            node.engine.retention.drop("notes", sizes)


def release(node, eraser):
    with node.database.transaction():
        return node.engine.release_erasures("notes", eraser.id)[0]
