"""Erase records, or the files of one field, and say which peers keep them.

`sync/journal/patch_erasures.py` finds the patches, and continues if the node is killed. This module
starts that work, waits for it, and reports the result.

A peer may not let this node erase other nodes' patches. So a deleting patch is written first,
which at least hides the record there. Likewise, a field whose file is erased is first set to null,
or else an older value of the field would return.

The report must not claim too much. A peer's confirmation only covers the patches that this node has
named, and the peer may have others that never arrived here. `_peers` therefore withdraws the
confirmation of a peer that keeps, or may keep, such patches.
"""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.journal.erasing import CONFIRM_S
from akshi_mesh.features.journal.notes import SHOWN_MAX
from akshi_mesh.features.journal.operations import ErasurePeer, Note
from akshi_mesh.features.records.notes import read_notes
from akshi_mesh.features.records.operations import ERASURES_MAX, BatchErasure, KeepingPeer
from identity.keys import Did
from sandbox.formats.hints import run_on
from sync.errors import JournalError, RecordRefused
from sync.journal.entry import EntryPlace, check_name
from sync.journal.erasures import ERASED_MAX
from sync.records.changes import check_id
from sync.records.merge import MergedRecord
from sync.records.patch import ERASE, NULL

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

log = structlog.get_logger()

POLL_S: Final = 0.01  # neither the sweep nor a confirmation has an event
_FORMER: Final = "no longer syncs this journal, and keeps any copy that it has"


@dataclass(eq=False, repr=False)
class RecordEraser:
    """Serves one call of `records erase` on a running node. A `field` needs a single ID."""

    records: RecordService
    journal: str
    record_ids: Sequence[str]
    field: str | None = None

    def __post_init__(self) -> None:
        assert self.records.journals.eraser is not None, "the node runs"
        self._entries = self.records.journals.eraser
        self._mesh = self._entries.mesh
        self._patches = self._mesh.journals.patches
        check_name(self.journal)
        self._ids = list(dict.fromkeys(map(check_id, self.record_ids)))
        if not 0 < len(self._ids) <= ERASURES_MAX:
            why = f"expected 1 to {ERASURES_MAX:,} IDs, but got {len(self._ids):,}"
            raise BadRequest(f"nothing was erased: {why}")

    async def erase(self) -> BatchErasure:
        journals = self.records.journals
        notes = await journals.fetch_from_keepers(self.journal)
        if self.journal not in self._mesh.journals.store.journals():
            why = f"no journal {self.journal!r} on this node"
            raise NotFound(why, hint="akshi-node journal list")
        if self._is_decided_above():
            return self._destroy_hidden(notes)
        before, _ = await self._signed()
        await self._erase_here()
        counts, places = await self._signed()
        erased = sum(counts.values()) - sum(before.values())
        log.info("journal.erased", journal=self.journal, entries=erased)
        await self._await_answers(places)
        peers = await self._peers(places)
        keeping = [_keeping(peer) for peer in peers if peer.state != "confirmed"]
        former = await self._entries.former_peers(self.journal, peers) if places else ()
        keeping += [{"name": name, "state": "former", "reason": _FORMER} for name in former]
        if places:
            notes += ({"text": text, "hint": ""} for text in self._entries.notes(self.journal))
        # This node cannot erase missing patches, so say why some may be missing.
        only_id = self._ids[0] if len(self._ids) == 1 else None
        notes += read_notes(self.records, self.journal, only_id)
        unknown = [record_id for record_id, count in counts.items() if not count]
        return {
            "ids": self._ids,
            "journal": self.journal,
            "erased": erased,
            "confirmed": [peer.name for peer in peers if peer.state == "confirmed"],
            "keeping": keeping,
            "notes": [*notes, *self._notes(unknown)],
        }

    def _is_decided_above(self) -> bool:
        """Return whether only hidden copies are left to erase. Raises Denied if it may not sign."""
        trees = self._mesh.journals.trees
        upstream = trees.links(self.journal).upstream
        if upstream is None:
            return False
        may_sign = trees.may_clean_up(self.journal) and not trees.is_read_only(self.journal)
        if may_sign:
            return False
        shown = [key for key in self._ids if not self._patches.is_retired(self.journal, key)]
        if self.field is not None and trees.view.hidden(self.journal, self._ids[0]):
            shown = []
        if shown:
            self._entries.check_erasure(self.journal)
            above = self._entries.trust.name_of(upstream)
            allow = f"akshi-node trust add {Did(self._mesh.me)} --allow eraser:{self.journal}"
            raise Denied(
                f"nothing was erased: {self.journal!r} follows {above}, which has not erased "
                f"{shown[0]!r}",
                hint=f"delete the record, or ask {above} to erase it; to allow cleanups here, "
                f"{run_on(above)} {allow}",
            )
        return True

    def _destroy_hidden(self, notes: list[Note]) -> BatchErasure:
        engine = self._mesh.journals
        places = [at for key in self._ids for at in engine.trees.view.hidden(self.journal, key)]
        with self._mesh.transaction():
            now = self.records.journals.clock()
            self._mesh.after_commit(engine.destroy_hidden(self.journal, places, now))
        log.info("journal.erased", journal=self.journal, entries=len(places))
        text = "this destroyed only the hidden copies on this node; each other owner decides alone"
        return {
            "ids": self._ids,
            "journal": self.journal,
            "erased": len(places),
            "confirmed": [],
            "keeping": [],
            "notes": [*notes, {"text": text, "hint": ""}, *self._notes([])],
        }

    async def _signed(self) -> tuple[dict[str, int], list[EntryPlace]]:
        """Count each record's erased patches, and return those that a peer has to confirm.

        A peer confirms each erasure log up to an index, so the last patch that a log names stands
        for all the others. This keeps polling cheap, however many records are erased.
        """
        tombstones = self._mesh.journals.store.tombstones
        counts = {}
        unsealed = []  # their erasures have no index yet
        last_in_log: dict[bytes, tuple[int, EntryPlace]] = {}
        for record_id in self._ids:
            await trio.lowlevel.checkpoint()
            places = self._patches.signed(self.journal, record_id)
            counts[record_id] = len(places)
            for place in places:
                if source := tombstones.source_of(self.journal, place, self._mesh.me):
                    log_id, seq = source
                    last_in_log[log_id] = max((seq, place), last_in_log.get(log_id, (seq, place)))
                else:
                    unsealed.append(place)
        return counts, [*unsealed, *(place for _, place in last_in_log.values())]

    async def _merged(self, record_id: str) -> MergedRecord:
        with suppress(RecordRefused):  # an oversized record is erased without a delete
            return await self.records.merged(self.journal, record_id)
        return MergedRecord()

    async def _erase_here(self) -> None:
        if self.field is not None:
            (record_id,) = self._ids
            await self._erase_files(record_id, self.field)
            return
        for record_id in self._ids:
            await trio.lowlevel.checkpoint()
            await self._retire(record_id)
        for record_id in self._ids:  # one sweep of the journal serves them all
            while self._patches.is_sweeping(self.journal, record_id):  # noqa: ASYNC110
                await trio.sleep(POLL_S)

    async def _retire(self, record_id: str) -> None:
        merged = await self._merged(record_id)
        is_marked = not merged.is_visible and self._patches.is_retired(self.journal, record_id)
        with self._mesh.transaction():
            if merged.fields and not is_marked:
                with suppress(JournalError):  # a forged rank prevents only the delete
                    self.records.commit(self.journal, record_id, merged, ERASE)
            self._erase(record_id, None)

    async def _erase_files(self, record_id: str, field: str) -> None:
        while True:
            version = (await self._merged(record_id)).version
            patches = await self.records.patches(self.journal, record_id)
            merged = await self._merged(record_id)
            if merged.version == version:
                break
        places = [
            EntryPlace(bytes.fromhex(log_id), seq)
            for log_id, seq, patch in patches
            if patch.values.get(field, NULL).is_file
        ]
        is_cleared = field in merged.fields and merged.winner(field) == NULL
        if not places and not (is_cleared and self._patches.signed(self.journal, record_id)):
            raise BadRequest(
                f"nothing was erased: field {field[:64]!r} of {record_id!r} has no file",
                hint="other values can only be erased with their whole record",
            )
        with self._mesh.transaction():
            if merged.is_visible and merged.winner(field).is_file:
                with suppress(JournalError):  # without this patch, an older value returns
                    self.records.commit(self.journal, record_id, merged, {field: NULL})
            self._erase(record_id, places[:ERASED_MAX])
        for start in range(ERASED_MAX, len(places), ERASED_MAX):
            await trio.lowlevel.checkpoint()
            with self._mesh.transaction():
                self._erase(record_id, places[start : start + ERASED_MAX])

    def _erase(self, record_id: str, only: list[EntryPlace] | None) -> None:
        now = self.records.journals.clock()
        effects = self._mesh.journals.erase_record(self.journal, record_id, now, only=only)
        self._mesh.after_commit(effects)

    async def _await_answers(self, places: list[EntryPlace]) -> None:
        """Ask the peers again, even those that have confirmed, and wait briefly for them."""
        engine = self._mesh.journals

        def is_pending() -> bool:
            is_asked = any(journal == self.journal for _, journal in engine.confirmations.awaited)
            peers = self._entries.peers(self.journal, places)
            return is_asked or any(peer.state == "pending" for peer in peers)

        await self._entries.reach_keepers(self.journal)
        with self._mesh.transaction():
            self._mesh.after_commit(engine.ask_applied(self.journal))
        with trio.move_on_after(CONFIRM_S):
            while is_pending():  # noqa: ASYNC110
                await trio.sleep(POLL_S)

    async def _peers(self, places: list[EntryPlace]) -> list[ErasurePeer]:
        """Return each peer's state. It has only confirmed if it keeps no other edits either."""
        peers = self._entries.peer_states(self.journal, places)
        for key, peer in peers.items():
            if peer.state == "deferred":
                reason = (
                    "keeps the values until its owner approves, if its status asks for that, or "
                    f"runs: akshi-node trust add {Did(self._mesh.me)} --allow eraser:{self.journal}"
                )
                peers[key] = ErasurePeer(peer.name, "deferred", reason)
            elif peer.state == "hidden":
                peers[key] = ErasurePeer(peer.name, "hidden", f"hidden ({peer.detail})")
            elif peer.state == "confirmed" and self._may_keep_more(key):
                peers[key] = self._with_edits(peer.name, "may keep")
        keepers: set[bytes] = set()
        for record_id in self._ids:
            await trio.lowlevel.checkpoint()
            keepers |= self._mesh.journals.confirmations.keeping(self.journal, record_id)
        for key in keepers:
            if key not in peers or peers[key].state == "confirmed":
                peers[key] = self._with_edits(self._entries.trust.name_of(key), "keeps")
        return list(peers.values())

    def _may_keep_more(self, key: bytes) -> bool:
        """Return whether a peer has entries that are missing here, and cannot check them itself.

        No peer knows which field was erased.
        """
        return self.field is not None and any(
            found.author.journal == self.journal and found.is_short_here
            for found in self._mesh.journals.tallies.with_peer(key)
        )

    def _with_edits(self, name: str, verb: str) -> ErasurePeer:
        if len(self._ids) > 1:
            verb = f"{verb}, for some of these IDs,"
            command = f"{run_on(name)} akshi-node records erase {self.journal} --stdin"
        else:
            option = [] if self.field is None else [f"--field={self.field}"]
            separator = ["--"] if self._ids[0].startswith("-") else []
            words = shlex.join([*option, *separator, *self._ids])
            command = f"{run_on(name)} akshi-node records erase {self.journal} {words}"
        return ErasurePeer(name, "deferred", f"{verb} edits that this node lacks; {command}")

    def _notes(self, unknown: Sequence[str]) -> list[Note]:
        texts = [
            f"an old copy of the database may still have the values; delete it: {path}"
            for path in self._entries.old_copies()
        ]
        if unknown:
            names = ", ".join(map(repr, unknown[:SHOWN_MAX]))
            if len(unknown) > SHOWN_MAX:
                names += f" and {len(unknown) - SHOWN_MAX:,} more"
            blocked = "the ID, which is" if len(unknown) == 1 else "the IDs, which are"
            texts.append(
                f"this node has no values of {names}, and erases any that arrive; "
                f"check {blocked} now blocked permanently"
            )
        return [{"text": text, "hint": ""} for text in texts]


def _keeping(peer: ErasurePeer) -> KeepingPeer:
    return {"name": peer.name, "state": peer.state, "reason": peer.detail}
