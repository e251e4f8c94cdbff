"""Explain why this node's records may differ from its peers' records."""

from typing import TYPE_CHECKING

from akshi_mesh.features.journal.config import QuotaConfig
from akshi_mesh.features.journal.limits import QUOTA_WARNED
from akshi_mesh.features.journal.notes import (
    READ_ONLY,
    SHOWN_MAX,
    STATUS,
    fork_notes,
    refusal_notes,
)
from akshi_mesh.features.journal.operations import Note
from sync.errors import RecordRefused
from sync.journal.quota import ENTRY_OVERHEAD_BYTES, RAISE_QUOTA, describe_quota
from sync.journal.tables.lookups import sponsors_over
from sync.journal.view import JournalView
from sync.records.lookups import faulty_records

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext
    from akshi_mesh.features.records.service import RecordService


def read_notes(
    records: RecordService, journal: str, record_id: str | None = None, *, what: str = "records"
) -> list[Note]:
    """Return the notes for a read of one record, or of all. `what` may be incomplete."""
    journals = records.journals
    database = journals.database
    notes = fork_notes(database, journal, journals.name_of)
    notes += journals.shared_notes(journal, is_empty=False)
    absent = journals.gaps.absent_from if journals.gaps else JournalView(database).absent
    if lacking := absent(journal)[1]:
        text = f"{what} may be incomplete: {lacking:,} of the journal's entries are missing"
        hint = f"if no peer has them: akshi-node journal acknowledge {journal}"
        if journals.mesh and journals.mesh.journals.rejections.signers_of_withheld(journal):
            hint = STATUS  # a writer has erased them, and `status` says how to accept that
        notes.append({"text": text, "hint": hint})
    notes += _received_quotas(records, journal)
    for name, malformed, is_oversized in faulty_records(database, journal, record_id, SHOWN_MAX):
        text = f"record {name!r} ignores {malformed:,} of its patches as malformed"
        hint = "erase the record, or the entries at fault"
        if is_oversized:
            hint = RecordRefused(name, "oversized").hint or hint
            text = f"record {name!r} is left out, because its values exceed 1 MiB"
        notes.append({"text": text, "hint": hint})
    return notes


def _received_quotas(records: RecordService, journal: str) -> list[Note]:
    node = records.node
    if node is None:
        return []
    peers = node.mesh.journals.peers
    full = {
        sponsor
        for peer in {*peers.offered(journal), *peers.former}
        for name, sponsor in peers.over_quota(peer)
        if name == journal
    }
    nearly = {sponsor for (sponsor,) in sponsors_over(node.database, _warned_bytes(node))}
    states = dict.fromkeys(sorted(full), "reached their quota, so records may be incomplete")
    if nearly and records.journals.is_shared(journal):
        states |= dict.fromkeys(
            sorted(nearly - full), f"take over {QUOTA_WARNED:.0%} of their quota"
        )
    return [
        {
            "text": f"{describe_quota(sponsor, node.name_of)} {state}",
            "hint": f"on this node, {RAISE_QUOTA}",
        }
        for sponsor, state in list(states.items())[:SHOWN_MAX]
    ]


def write_notes(records: RecordService, journal: str) -> list[Note]:
    """Return the reasons why a write may not reach the peers."""
    node = records.node
    if node is None:
        return []
    engine = node.mesh.journals
    refusing = sorted(map(node.name_of, engine.peers.refusing(journal)))
    notes = refusal_notes(readers=(), refusing=refusing)
    for note in notes:
        note["subject"] = READ_ONLY
    written_bytes = sum(
        engine.store.written_bytes(author, overhead_bytes=ENTRY_OVERHEAD_BYTES)
        for author in node.authors
    )
    if written_bytes >= _warned_bytes(node):
        text = f"this node's entries take over {QUOTA_WARNED:.0%} of the quota, "
        text += "beyond which a peer with the same quota refuses them"
        notes.append({"text": text, "hint": f"on this node and its peers, {RAISE_QUOTA}"})
    return notes


def _warned_bytes(node: NodeContext) -> float:
    return QUOTA_WARNED * (node.config.section(QuotaConfig).journal_mb << 20)
