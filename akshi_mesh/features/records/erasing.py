"""Erase a record, or the files of one field, and say which peers keep them.

`sync/journal/patch_erasures.py` finds the patches, and continues if the node is killed.
"""

import shlex
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.features.journal.erasing import CONFIRM_S
from akshi_mesh.features.journal.operations import ErasurePeer, Note
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import KeepingPeer, RecordErasure
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.errors import JournalError, RecordRefused
from sync.journal.entry import EntryPlace, check_name
from sync.journal.erasures import ERASED_MAX
from sync.records.changes import check_id
from sync.records.merge import MergedRecord
from sync.records.patch import ERASE, NULL
from sync.support import Feature

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

log = structlog.get_logger()

POLL_S: Final = 0.01  # neither the sweep nor a confirmation has an event
_FORMER: Final = "no longer syncs this journal, and keeps any copy that it has"


@dataclass(eq=False, repr=False)
class RecordEraser:
    """Serves one call of `records erase` on a running node."""

    records: "RecordService"
    journal: str
    record_id: str

    def __post_init__(self) -> None:
        assert self.records.journals.eraser is not None, "the node runs"
        self._entries = self.records.journals.eraser
        self._mesh = self._entries.mesh
        self._patches = self._mesh.journals.patches
        self._key = (check_name(self.journal), check_id(self.record_id))

    async def erase(self, field: str | None) -> RecordErasure:
        journals = self.records.journals
        notes = await journals.fetch_from_keepers(self.journal)
        if self.journal not in self._mesh.journals.store.journals():
            why = f"no journal {self.journal!r} on this node"
            raise NotFound(why, hint="akshi-node journal list")
        before = len(self._patches.signed(*self._key))
        await (self._erase_all() if field is None else self._erase_files(field))
        places = self._patches.signed(*self._key)
        erased = len(places) - before
        log.info("journal.erased", journal=self.journal, entries=erased)
        await self._await_answers(places)
        peers = self._peers(places, field)
        keeping = [_keeping(peer) for peer in peers if peer.state != "confirmed"]
        former = await self._entries.former_peers(self.journal, peers) if places else ()
        keeping += [{"name": name, "state": "former", "reason": _FORMER} for name in former]
        # This node cannot erase missing patches, so say why some may be missing.
        notes += read_notes(self.records, *self._key)
        return {
            "id": self.record_id,
            "journal": self.journal,
            "field": field,
            "erased": erased,
            "confirmed": [peer.name for peer in peers if peer.state == "confirmed"],
            "keeping": keeping,
            "notes": [*notes, *self._notes(has_patches=bool(places))],
        }

    async def _merged(self) -> MergedRecord:
        with suppress(RecordRefused):  # an oversized record is erased without a delete
            return await self.records.merged(*self._key)
        return MergedRecord()

    async def _erase_all(self) -> None:
        merged = await self._merged()
        is_marked = not merged.is_visible and self._patches.is_retired(*self._key)
        with self._mesh.transaction():
            if merged.fields and not is_marked:
                with suppress(JournalError):  # a forged rank prevents only the delete
                    self.records.commit(*self._key, merged, ERASE)
            self._erase(None)
        while self._patches.is_sweeping(*self._key):  # noqa: ASYNC110
            await trio.sleep(POLL_S)

    async def _erase_files(self, field: str) -> None:
        while True:
            version = (await self._merged()).version
            patches = await self.records.patches(*self._key)
            merged = await self._merged()
            if merged.version == version:
                break
        places = [
            EntryPlace(bytes.fromhex(log_id), seq)
            for log_id, seq, patch in patches
            if patch.values.get(field, NULL).is_file
        ]
        is_cleared = field in merged.fields and merged.winner(field) == NULL
        if not places and not (is_cleared and self._patches.signed(*self._key)):
            raise BadRequest(
                f"nothing was erased: field {field[:64]!r} of {self.record_id!r} has no file",
                hint="other values can only be erased with their whole record",
            )
        with self._mesh.transaction():
            if merged.is_visible and merged.winner(field).is_file:
                with suppress(JournalError):  # without this patch, an older value returns
                    self.records.commit(*self._key, merged, {field: NULL})
            self._erase(places[:ERASED_MAX])
        for start in range(ERASED_MAX, len(places), ERASED_MAX):
            await trio.lowlevel.checkpoint()
            with self._mesh.transaction():
                self._erase(places[start : start + ERASED_MAX])

    def _erase(self, only: list[EntryPlace] | None) -> None:
        now = self.records.journals.clock()
        self._mesh.after_commit(self._mesh.journals.erase_record(*self._key, now, only=only))

    async def _await_answers(self, places: list[EntryPlace]) -> None:
        """Ask the peers again, even those that have confirmed, and wait briefly for them."""
        engine = self._mesh.journals

        def is_pending() -> bool:
            is_asked = any(journal == self.journal for _, journal in engine.confirmations.awaited)
            peers = self._entries.peers(self.journal, places, Feature.RECORD_ERASURES)
            return is_asked or any(peer.state == "pending" for peer in peers)

        await self._entries.reach_keepers(self.journal)
        with self._mesh.transaction():
            self._mesh.after_commit(engine.ask_applied(self.journal))
        with trio.move_on_after(CONFIRM_S):
            while is_pending():  # noqa: ASYNC110
                await trio.sleep(POLL_S)

    def _peers(self, places: list[EntryPlace], field: str | None) -> list[ErasurePeer]:
        """Return each peer's state. It has only confirmed if it keeps no other edits either."""
        peers = self._entries.peer_states(self.journal, places, Feature.RECORD_ERASURES)
        for key, peer in peers.items():
            if peer.state == "deferred":
                reason = (
                    "keeps the values until its owner approves, if its status asks for that, or "
                    f"runs: akshi-node trust add {Did(self._mesh.me)} --allow eraser:{self.journal}"
                )
                peers[key] = ErasurePeer(peer.name, "deferred", reason)
            elif peer.state == "confirmed" and self._may_keep_more(key, field):
                peers[key] = self._with_edits(peer.name, "may keep", field)
        for key in self._mesh.journals.confirmations.keeping(*self._key):
            if key not in peers or peers[key].state == "confirmed":
                peers[key] = self._with_edits(self._entries.trust.name_of(key), "keeps", field)
        return list(peers.values())

    def _may_keep_more(self, key: bytes, field: str | None) -> bool:
        """Return whether a peer has entries that this node lacks, and cannot check them itself.

        Release 0.10 does not look for other patches, and no peer knows which field was erased.
        """
        engine = self._mesh.journals
        if self._mesh.support.lacks(key, Feature.JOURNAL_TALLIES):
            return any(journal == self.journal for journal, _ in engine.peers.left_out(key))
        return field is not None and any(
            found.author.journal == self.journal and found.is_short_here
            for found in engine.tallies.with_peer(key)
        )

    def _with_edits(self, name: str, verb: str, field: str | None) -> ErasurePeer:
        option = [] if field is None else [f"--field={field}"]
        separator = ["--"] if self.record_id.startswith("-") else []
        words = shlex.join([*option, *separator, self.record_id])
        command = f"{run_on(name)} akshi-node records erase {self.journal} {words}"
        return ErasurePeer(name, "deferred", f"{verb} edits that this node lacks; {command}")

    def _notes(self, *, has_patches: bool) -> list[Note]:
        texts = [
            f"an old copy of the database may still have the values; delete it: {path}"
            for path in self._entries.old_copies()
        ]
        if not has_patches:
            texts.append(
                f"this node has no values of {self.record_id!r}, and erases any that arrive; "
                "check the ID, which is now blocked permanently"
            )
        return [{"text": text, "hint": ""} for text in texts]


def _keeping(peer: ErasurePeer) -> KeepingPeer:
    return {"name": peer.name, "state": peer.state, "reason": peer.detail}
