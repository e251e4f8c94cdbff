"""Erasures.tla with a real journal engine, its database and real signatures."""

from dataclasses import replace
from functools import cache
from unittest.mock import patch

from sync.journal import messages
from sync.journal.confirmations import ErasureConfirmations
from sync.journal.entry import is_tombstone, tombstone_of
from sync.journal.erasures import JournalErasures
from sync.messages import LinkUp
from tests.sync.journal.erasing import ErasingMesh, erasure_log, numbered, release, whole_log
from tests.verify.model import CodeFault, Model, ModelFault


class Script:
    """Everything that can arrive, and the node that receives it."""

    def __init__(self, size):
        self.mesh = ErasingMesh(3)
        self.ann, mallory, self.node = self.mesh.nodes
        self.empty_disk = self.node.database.image()
        self.places = self.mesh.append(self.ann, numbered(size))
        self.batch = whole_log(self.ann, self.places[0].log)
        self.records = {"ann": [], "mallory": []}
        for name, signer in (("ann", self.ann), ("mallory", mallory)):
            for place in self.places:
                self.mesh.sign_records(signer, place)
                self.records[name].append(whole_log(signer, erasure_log(signer)))


script_of = cache(Script)


class Receiver:
    def __init__(self, _nursery, first, _instance):
        self._script = script = script_of(len(first["held"]))
        self._signers = first["records"].keys()
        self._node = node = script.node
        node.database.after_rollback.clear()
        node.database.restore(script.empty_disk)
        node.policy.blocked.clear()
        node.start(script.mesh.now)
        node.handle(LinkUp(script.ann.id), script.mesh.now)
        self._deliver(messages.Names(("notes",)))

    def close(self): ...

    def _deliver(self, message):
        return self._script.mesh.send(self._script.ann, self._node, message)

    def _size(self, signer):
        log = self._node.store.log(self._script.records[signer][0].log)
        return log.size if log else 0

    def arrive(self, hashed):
        batch = self._script.batch
        entries = [
            tombstone_of(data) if number in hashed else data
            for number, data in enumerate(batch.entries, 1)
        ]
        self._deliver(replace(batch, entries=tuple(entries)))

    def receive(self, signer):
        with patch("sync.journal.erasures.DAILY_MAX", 1):
            self._deliver(self._script.records[signer][self._size(signer)])

    def erase(self, number):
        self._script.mesh.erase(self._node, self._script.places[number - 1])

    def release(self):
        release(self._node, self._script.ann)

    def block(self):
        self._node.policy.blocked.add(self._script.ann.id)

    def state(self):
        store = self._node.store
        size = len(self._script.places)
        log = store.log(self._script.batch.log)
        stored = store.entries.read(log, 0, size) if log else ()
        withheld = store.tombstones.withheld(log, 0, size) if log else ()
        held = tuple("hash" if is_tombstone(data) else "text" for data in stored)
        owned = store.database.rows("SELECT seq FROM erasures WHERE eraser = x''")
        answers = self._deliver(messages.AskApplied(erasure_log(self._script.ann)))
        return {
            "held": held or ("none",) * size,
            "records": {signer: self._size(signer) for signer in self._signers},
            "owned": {seq + 1 for (seq,) in owned},
            "spent": store.database.value("SELECT count(*) FROM erasures WHERE applied_ms > 0"),
            "blocked": bool(self._node.policy.blocked),
            "wanted": {seq + 1 for seq, _ in withheld},
            "confirmed": messages.parse(answers[0].body).applied if answers else 0,
        }


MODEL = Model(
    "Erasures",
    Receiver,
    walked=[{"Size": "1", "Local": "{1}"}, {"Size": "2", "Local": "{2}", "Signers": '{"ann"}'}],
    model_faults=[
        ModelFault("any signer", "OnlyAuthorOrOwner", 'signer = "ann"', "TRUE"),
        ModelFault("blocked signer", "OnlyAuthorOrOwner", "~blocked", "TRUE"),
        ModelFault("hash believed", "NoSilentCensorship", "(owned' \\cup Named')", "Entries"),
        ModelFault("late entry stored", "ErasedForGood", "hashed \\cup Obeyed", "hashed"),
        ModelFault("no limit", "WithinDailyLimit", "spent < DailyMax", "TRUE"),
        ModelFault("receipt confirmed", "ConfirmedIsGone", 'held\'[d] # "text"', "TRUE"),
    ],
    code_faults=[
        CodeFault("any signer", JournalErasures._obeys, "is_valid and", ""),
        CodeFault(
            "blocked signer", JournalErasures._obeys, "is_valid and", "is_valid or False and"
        ),
        CodeFault("late entry stored", JournalErasures.mask, "batch, erased", "batch, ()"),
        CodeFault("no limit", JournalErasures.receive, "allowance > 0", "True"),
        CodeFault("receipt confirmed", ErasureConfirmations.answer, "IS NOT NULL", "= 0"),
    ],
)
