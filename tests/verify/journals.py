"""Journals.tla with the real journal engines, their databases and real signatures."""

import itertools
from functools import cache

from sync.clock import Moment
from sync.journal import messages
from sync.journal.entry import Entry, LogName
from sync.journal.messages import PolicyChanged
from sync.journal.receiver import Admission, EntryReceiver
from sync.journal.reconciler import JournalReconciler
from sync.journal.view import JournalView
from sync.messages import SYNC, LinkDown, LinkUp
from tests.forging import one_bit_off
from tests.sync.journal_mesh import OpenPolicy
from tests.verify.model import CodeFault, Model, ModelFault
from tests.verify.nodes import START_MS, Node, empty_disk, key_of
from tests.verify.tlc import Record

NOW = Moment(0.0, START_MS)
WORDS = ("one", "two", "three")
MALLORYS = 0
CARRIER = key_of("carrier").public_key  # brings checkpoints, and answers nothing


def written(node, text):
    """Let `node` write an entry; return the message that has its log from the beginning."""
    journals = node.engine.journals
    with node.engine.transaction():
        journals.append("notes", node.me, tag="", text=text, originator="", now=NOW)
        ((log, last),) = journals.seal(NOW)
    sql = "SELECT data FROM journal_entries WHERE log = ? ORDER BY seq"
    entries = tuple(data for (data,) in node.database.rows(sql, (log.row,)))
    return messages.Entries(last.log, 0, entries, last.checkpoint, None, None)


@cache
def mallorys(history):
    """Return a history of Mallory's log. Her random seed, and so her epoch, is always the same."""
    mallory = Node("mallory", OpenPolicy(), lambda: NOW)
    return [written(mallory, text) for text in history][-1]


class Mesh:
    def __init__(self, _nursery, first, _instance):
        self._policy, self._logs = OpenPolicy(), first["held"]["ann"].keys()
        self._nodes = {name: Node(name, self._policy, lambda: NOW) for name in first["held"]}
        self._ann = self._nodes["ann"]
        self._signed = {(log, history): mallorys(history) for log, history in first["signed"]}
        self._log_ids = [mallorys(("a",)).log, self._anns_log()]
        self._written = 0

    def close(self): ...

    def _anns_log(self):
        return LogName("notes", self._ann.me, self._ann.epoch).id

    def write(self):
        message = written(self._ann, WORDS[self._written])
        self._written += 1
        history = tuple(Entry.parse(data).text for data in message.entries)
        self._signed[self._log_ids.index(message.log), history] = message

    def restart(self, disk):
        if disk == "lost":
            empty_disk("ann")
        self._ann.boot()
        self._log_ids.append(self._anns_log())

    def revoke(self):
        self._policy.strangers.add(key_of("mallory").public_key)
        for node in self._nodes.values():
            node.engine.handle_journal_event(PolicyChanged())

    def arrive(self, name, checkpoint, form):
        message, engine = self._signed[checkpoint], self._nodes[name].engine
        start, entries, signature = 0, message.entries, message.checkpoint
        if form == "last":
            start, entries = len(entries) - 1, entries[-1:]
        elif form == "altered":
            last = Entry.parse(entries[-1])
            entries = (*entries[:-1], Entry(last.time, last.nonce, "", "", "lie", None).encode())
        elif form == "forged":
            signature = one_bit_off(signature, len(signature) - 40)
        sent = messages.Entries(message.log, start, entries, signature, None, None)
        engine.handle_journal_event(LinkUp(CARRIER))
        engine.messages(
            CARRIER,
            [(SYNC, messages.encode(message)) for message in (messages.Names(("notes",)), sent)],
        )
        engine.handle_journal_event(LinkDown(CARRIER))

    def reconcile(self, pair):
        """Link two nodes, and deliver their messages until nothing changes."""
        nodes = [self._nodes[name] for name in sorted(pair)]
        ways, before = list(itertools.permutations(nodes)), None
        while before != (before := [JournalView(node.database).logs("notes") for node in nodes]):
            for node, other in ways:
                node.sent.clear()
                node.misdeeds.clear()
                node.engine.handle_journal_event(LinkUp(other.me))
            while any(node.sent for node in nodes):
                for node, other in ways:
                    sent, node.sent = node.sent, []
                    other.engine.messages(node.me, [(kind, body) for _, kind, body in sent])
            for node, other in ways:
                assert not node.misdeeds, "an honest node is accused"
                node.engine.handle_journal_event(LinkDown(other.me))

    def state(self):
        return {
            "held": {name: self._held(node) for name, node in self._nodes.items()},
            "signed": self._signed.keys(),
            "epoch": len(self._log_ids) - 1,
            "written": self._written,
            "revoked": bool(self._policy.strangers),
        }

    def _held(self, node):
        """Return each log as far as readers see it."""
        held = dict.fromkeys(self._logs, Record(entries=(), frozen=False))
        view = JournalView(node.database)
        seen = view.read("notes", limit=100, now_ms=START_MS)
        for log in view.logs("notes"):
            texts = [
                item.entry.text
                for item in seen
                if (item.author, item.epoch) == (log.author, log.epoch)
            ]
            held[self._log_ids.index(log.log)] = Record(
                entries=tuple(texts), frozen=log.frozen_at is not None
            )
        return held


NO_WRITES = {"Epochs": "1", "WritesMax": "0"}
THREE_NODES = NO_WRITES | {
    "Nodes": '{"ann", "bob", "cy"}',
    "Revocable": "FALSE",
    "Forms": '{"whole"}',
}
MODEL = Model(
    "Journals",
    Mesh,
    checked=[{}, THREE_NODES],
    walked=[NO_WRITES, {"Forks": "FALSE", "Revocable": "FALSE"}, THREE_NODES],
    model_faults=[
        ModelFault("any root", "OnlyWhatWasSigned", "joined = checkpoint[2]", "TRUE"),
        ModelFault("epoch used again", "NoHonestFork", "epoch' = epoch + 1", "epoch' = epoch"),
        ModelFault("revoked author", "NothingAfterRevocation", "Admitted(log) /\\ ~ours", "~ours"),
        ModelFault(
            "each keeps its side of a fork",
            "Converges",
            "IF node \\in pair /\\",
            "IF node \\in pair /\\ ~Merged(held[p][log], held[q][log]).frozen /\\",
        ),
    ],
    code_faults=[
        CodeFault(
            "any root",
            EntryReceiver._with_checkpoint,
            "batch.frontier.root != checkpoint.root",
            "False",
        ),
        CodeFault("revoked author", Admission.admits_node, "node == self._me or", "True or"),
        CodeFault(
            "fork not searched", JournalReconciler._compare, "if probe is not None", "if False"
        ),
    ],
)
