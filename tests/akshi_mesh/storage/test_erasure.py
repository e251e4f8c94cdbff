"""A round of erasure runs every feature's step, and then empties the write-ahead log."""

from contextlib import closing

import pytest
import trio

from akshi_mesh.storage import erasure
from akshi_mesh.storage.erasure import Erasure
from akshi_mesh.tables import TABLES
from sync.storage.database import MEMORY, Database

# Erased with their task or conversation, by a trigger or through `node.task_erased`.
ERASED = """
    approvals approvals_seen audit_receipts blob_pieces conversation_messages conversation_notes
    conversations delegations delivered_reminders note_changes own_words task_confirmations
    task_labels task_questions task_steps task_traces tasks_received tasks_sent tool_history
    turn_changes agent_log_lines task_events
"""
# The text is deleted when the work is done.
IN_FLIGHT = """
    channel_inbox channel_messages journal_staged schedule_runs task_calls task_cancel_requests
    task_offers tasks_movable tasks_orders tasks_outbox tasks_parked task_pauses
"""
# Listed under "What remains" in docs/reference/agents.md.
LISTED = """
    consumer_copies journal_records journal_record_keys tree_bin
    audit journal_entries journal_unsealed memory_facts spend_ledger stored_schedules
"""
# No text of a conversation.
WITHOUT_TEXT = """
    journal_patches journal_patches_hidden journal_record_feeds journal_record_runs record_use
    journal_record_indexes code_grants
    address_records agent_cards agent_codes agent_features agent_modules agent_paths
    agent_records approvals_queue audit_checkpoints audit_dropped audit_pruned audit_tiles
    audit_clock audit_clock_steps spend_clock spend_offsets
    blob_fetches recall_purges journal_arrivals journal_feed_runs journal_withdrawals
    file_trash file_uploads journal_file_backlog journal_file_usage journal_files
    journal_file_holders journal_file_peers journal_file_removals acknowledged_files
    consumer_aside consumer_denials consumer_file_waits consumer_sizing task_entry_reads
    consumer_handled consumer_pending consumers consumers_lost erased_ids
    erasures journal_confirmations journal_peers journal_tombstones erasure_reports retired_records
    journal_known_gaps journal_late journal_marks
    blob_holders blobs channel_tasks channels client_pushes client_pushes_retired clients
    client_entries client_journals delivered_logs unshared_journals relay_positions
    idempotency_checks
    idempotency_clock idempotency_keys idempotency_returns idempotency_usage consumer_added
    clients_without_links clock_setbacks moved_dates
    clients_without_images delegated_conversations deploy_orders deploy_releases deploy_rights
    deploy_tags deploy_targets directory_sightings dropped_turns fleet_accepted fleet_enrolment
    fleet_lines fleet_papers fleet_revoked_logins fleet_roll fleet_sites fleet_uses
    followed_models forget_requests grants grants_withdrawn invitations journal_attestations
    journal_checkpoints journal_committed journal_forks journal_handed_over journal_holes
    journal_logs journal_members journal_names journal_received journal_relayed journal_removals
    journal_subtrees kept_defaults mcp_logins mcp_pins mcp_reads member_tags members
    notified_runs paired_browsers peer_support pending_peers pool_drained post_outbox posts
    revoked_strangers declined_offers former_peers
    python_runtimes revocations schedule_clock schedule_entries schedule_outcomes schedules
    secret_revocations self_tags spend_accounts spend_challenges spend_counts spend_proofs
    spend_reservations spend_switch sqlite_sequence stamps store_labels store_tables task_codes
    tasks_clock tasks_homes tasks_parked_keys tasks_peers tasks_posted tasks_restores tasks_running
    tasks_mark tasks_sponsored tasks_turn tasks_unsent task_calls_in_doubt unshown_confirmations
    tasks_used_ids
    task_lasting_calls acknowledged_differences own_writers_only peer_differences peer_marks
    permits informants discarded_by_peers discarded_entries kept_records
    accepted_read_only arrival_gaps arrival_marks journal_returns tree_claims tree_clock
    tree_history tree_journals tree_logs tree_moved tree_nodes tree_rulings tree_stale tree_words
"""
MARKER = "zqx12345"


def test_each_table_states_how_its_text_is_erased():
    with closing(Database.open(MEMORY, schemas=TABLES)) as database:
        rows = database.rows("SELECT name FROM sqlite_schema WHERE type = 'table'")
    stated = f"{ERASED} {IN_FLIGHT} {LISTED} {WITHOUT_TEXT}".split()
    assert sorted(stated) == sorted(name for (name,) in rows)


@pytest.fixture
def database(tmp_path):
    """A database with a long text, part of whose history is still in the log."""
    schema = "CREATE TABLE texts (text TEXT) STRICT"
    with closing(Database.open(str(tmp_path / "node.db"), schemas=[schema])) as database:
        for _ in range(2):
            database.checkpoint()
            with database.transaction():
                database.execute("INSERT INTO texts VALUES (?)", (MARKER * 5_000,))
        yield database


def delete(database):
    with database.transaction():
        database.execute("DELETE FROM texts WHERE true")


def has_marker(folder):
    return any(MARKER.encode() in file.read_bytes() for file in folder.iterdir())


async def started(database, nursery):
    service = Erasure(database)
    await nursery.start(service.run)
    return service


async def test_text_that_a_step_deletes_leaves_the_files_despite_a_failed_step(
    database, tmp_path, nursery
):
    async def fail():
        raise ValueError("a bug")

    async def step():
        delete(database)

    service = await started(database, nursery)
    service.steps += [fail, step]
    assert has_marker(tmp_path)
    await service.finish(wait_s=60)
    assert not has_marker(tmp_path)


async def test_round_that_a_reader_blocks_is_repeated(database, tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(erasure, "ATTEMPTS", 1)
    monkeypatch.setattr(erasure, "PAUSE_S", 0.01)
    service = await started(database, nursery)
    with closing(database.reader()) as reader:
        reader.execute("BEGIN")
        reader.rows("SELECT 1 FROM texts")
        delete(database)
        await service.finish(wait_s=60)
        assert has_marker(tmp_path)
    with trio.fail_after(60):
        while database.log_bytes:
            await trio.sleep(0.01)
    assert not has_marker(tmp_path)


async def test_rounds_are_spaced_unless_a_command_waits_and_run_every_hour(autojump_clock, nursery):
    times = []

    async def step():
        times.append(round(trio.current_time()))

    with closing(Database.open(MEMORY, schemas=[])) as database:
        autojump_clock.autojump_threshold = 0.05  # each round waits for a thread
        service = await started(database, nursery)
        service.steps.append(step)
        for _ in range(3):
            service.finish_soon()
            await trio.sleep(2)
        await service.finish()
        await trio.sleep(erasure.ROUND_S + 10)
    assert times == [0, 5, 6, 3_611]
