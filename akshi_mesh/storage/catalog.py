"""What each table of node.db holds, and what a purge and a repair do with it.

The features define their tables, and keep their SQL and triggers. This list imports none of them.
`stored_files.py` lists the files, and `make reference` turns both into docs/reference/storage.md.
"""

from enum import Enum, Flag, auto
from typing import Final, NamedTuple

from sync.storage.database import Database


class Owner(Enum):
    """The kind of thing that a row or a file belongs to."""

    AGENT = auto()
    CHANNEL = auto()
    CLIENT = auto()
    CONVERSATION = auto()
    JOURNAL = auto()
    NODE = auto()
    PEER = auto()
    SCHEDULE = auto()
    SECRET = auto()
    TASK = auto()


class AccessRole(Flag):
    """How a table guards access. An old copy of one that permits or forbids may allow too much."""

    NONE = 0
    PERMITS = auto()  # a row allows something
    FORBIDS = auto()  # a missing row allows something
    QUOTA = auto()  # a missing row only resets a count, and undoes no decision of the owner


class Repair(Enum):
    """What a row-by-row repair does with a table."""

    COPIED = auto()
    SIGNED = auto()  # it is copied as far as its signatures verify
    REBUILT = auto()  # it is derived from the verified logs, or starts empty


class Purge(Enum):
    """Which code deletes an agent's rows in `agents remove --purge`."""

    DELETED = auto()  # `purge_agent`, by the column `agent`
    BY_FEATURE = auto()


class KeptBecause(NamedTuple):
    """Rows or files that outlive a removal. `why` is a sentence for the manual."""

    why: str


AGENT, CHANNEL, CLIENT, CONVERSATION, JOURNAL, NODE, PEER, SCHEDULE, SECRET, TASK = Owner
PERMITS, FORBIDS, QUOTA = AccessRole
COPIED, SIGNED, REBUILT = Repair
DELETED, BY_FEATURE = Purge


class Listed(NamedTuple):
    """The life cycle of one table.

    Attributes:
        holds: a few words for the manual, in which "it" is the owner.
        text: what deletes the users' text in the table, or empty if it has none. Record IDs count
            as text.
        purge: required of a table with the column `agent`. A wrong `DELETED` destroys data, so
            declare it only together with a test.
    """

    owner: Owner
    holds: str
    authority: AccessRole = AccessRole.NONE
    text: str = ""
    purge: Purge | KeptBecause | None = None
    repair: Repair = COPIED


def purge_agent(database: Database, agent: str) -> None:
    """Delete an agent's rows from the tables that are declared `DELETED`, in a transaction."""
    for name, table in CATALOG.items():
        # A node that has never run lacks most tables.
        if table.purge is DELETED and database.has_table(name):
            database.execute(f"DELETE FROM {name} WHERE agent = ?", (agent,))  # noqa: S608


def is_copied(name: str) -> bool:
    """Return whether a repair copies a table's rows as they are. It keeps an unknown table."""
    return name not in CATALOG or CATALOG[name].repair is COPIED


WITH_TASK: Final = "With its task or conversation"  # by a trigger, or through `node.task_erased`
WITH_ENTRY: Final = "With its entry"
WITH_AGE: Final = "When it expires"
WHEN_DONE: Final = "When the work is done"
UNTIL_PURGE: Final = "`agents remove --purge`"
NEVER: Final = "Never"

_SENDERS: Final = KeptBecause("The sender's own copies stay until `task remove`.")
_WITH_TASKS: Final = KeptBecause("Their text is erased, and the rest expires with the task.")

CATALOG: Final = {
    # --- agents -----------------------------------------------------------------------------------
    "agent_cards": Listed(
        AGENT, "The card that its server last offered", text=UNTIL_PURGE, purge=DELETED
    ),
    "agent_codes": Listed(AGENT, "The version of its code that last ran", purge=DELETED),
    "agent_features": Listed(AGENT, "The WebAssembly features of its component", purge=DELETED),
    "agent_log_lines": Listed(AGENT, "The lines of `agents logs`", text=WITH_TASK, purge=DELETED),
    "agent_modules": Listed(AGENT, "The code that you approved", PERMITS | FORBIDS, purge=DELETED),
    "agent_paths": Listed(AGENT, "The path that it last ran from", purge=DELETED),
    "agent_records": Listed(
        AGENT,
        "Its deployer, versions, `agents deny`, and a mark of its purge",
        PERMITS | FORBIDS,
        purge=DELETED,
    ),
    "code_grants": Listed(
        AGENT,
        "The databases and mounts of each version",
        PERMITS,
        purge=KeptBecause("They go when any agent's code next changes."),
    ),
    "deploy_releases": Listed(AGENT, "The releases that this node has deployed"),
    "deploy_tags": Listed(AGENT, "The tags that a deployment follows"),
    "deploy_targets": Listed(AGENT, "The state of a deployment on each node"),
    "mcp_logins": Listed(AGENT, "The OAuth client of each MCP login", PERMITS, purge=DELETED),
    "mcp_pins": Listed(
        AGENT, "The approved definition of each MCP tool", PERMITS | FORBIDS, purge=DELETED
    ),
    "mcp_reads": Listed(
        AGENT, "The MCP tools that you confirmed as read-only", PERMITS, purge=DELETED
    ),
    "memory_facts": Listed(AGENT, "Remembered facts", text="`memory remove`", purge=BY_FEATURE),
    "recall_purges": Listed(
        AGENT,
        "When an earlier release purged it",
        purge=KeptBecause("They hide the conversations that an earlier release's purge left."),
    ),
    "spend_accounts": Listed(AGENT, "The balances of the built-in ledger", QUOTA),
    "spend_challenges": Listed(AGENT, "The payment requests of servers", PERMITS, purge=DELETED),
    "spend_counts": Listed(AGENT, "What each budget has spent on each day", FORBIDS),
    "spend_ledger": Listed(AGENT, "The payments of the built-in ledger", text=WITH_AGE),
    "spend_proofs": Listed(
        AGENT, "The proofs of payment that it may present", PERMITS, purge=DELETED
    ),
    "spend_reservations": Listed(
        AGENT,
        "Payments, and the budgets that they used",
        FORBIDS,
        purge=KeptBecause("They count toward budgets until they expire."),
    ),
    "store_labels": Listed(
        AGENT, "The labels of its journal, database and servers", FORBIDS, purge=BY_FEATURE
    ),
    "task_events": Listed(
        AGENT, "Events that no task has taken yet", text=WITH_TASK, purge=DELETED
    ),
    "tasks_turn": Listed(AGENT, "Its last task that read its stored data", purge=DELETED),
    # --- channels ---------------------------------------------------------------------------------
    "channel_inbox": Listed(
        CHANNEL, "Received chat messages that are not handled yet", text=WHEN_DONE
    ),
    "channel_messages": Listed(CHANNEL, "Chat messages that are not sent yet", text=WHEN_DONE),
    "channel_tasks": Listed(CHANNEL, "The open tasks of each chat"),
    "channels": Listed(
        CHANNEL,
        "Each messenger, with its agent and paired user",
        PERMITS,
        purge=KeptBecause("A channel stays paired until `channels remove`."),
    ),
    # --- clients ----------------------------------------------------------------------------------
    "blob_holders": Listed(CLIENT, "Who may read each uploaded file", PERMITS),
    "blob_pieces": Listed(CLIENT, "The content of files that tasks refer to", text=WITH_TASK),
    "blobs": Listed(CLIENT, "The size of each such file, and whose quota it uses", QUOTA),
    "client_entries": Listed(CLIENT, "How much it has written to each journal", QUOTA),
    "client_pushes": Listed(CLIENT, "Its webhooks, encrypted", PERMITS),
    "client_pushes_retired": Listed(CLIENT, "Replaced webhooks, encrypted", PERMITS),
    "clients": Listed(CLIENT, "Its permissions, and the hash of its token", PERMITS),
    "clients_without_images": Listed(CLIENT, "The clients that get no Markdown images", FORBIDS),
    "clients_without_links": Listed(CLIENT, "The clients that get large parts inline"),
    "idempotency_keys": Listed(CLIENT, "Hashed idempotency keys, and what each wrote"),
    "idempotency_returns": Listed(CLIENT, "The keyed writes that came back after a restore"),
    "idempotency_usage": Listed(CLIENT, "The size of its idempotency keys", QUOTA),
    "paired_browsers": Listed(CLIENT, "The browsers that may open the dashboard", PERMITS),
    # --- conversations ----------------------------------------------------------------------------
    "conversation_messages": Listed(CONVERSATION, "Its messages", text=WITH_TASK),
    "conversation_notes": Listed(
        CONVERSATION, "An agent's notes on its earlier turns", text=WITH_TASK, purge=BY_FEATURE
    ),
    "conversations": Listed(
        CONVERSATION, "Its title, agent and sender", text=WITH_TASK, purge=_SENDERS
    ),
    "delegated_conversations": Listed(CONVERSATION, "The conversations of its subtasks"),
    "dropped_turns": Listed(
        CONVERSATION,
        "The tasks of deleted messages, until they are erased",
        purge=KeptBecause("They go once their tasks are erased."),
    ),
    "forget_requests": Listed(CONVERSATION, "Deletions that a peer has yet to confirm"),
    "note_changes": Listed(
        CONVERSATION, "Edits of notes, for undo", text=WITH_TASK, purge=BY_FEATURE
    ),
    "own_words": Listed(
        CONVERSATION, "What you last typed or said, to justify calls", PERMITS, text=WITH_TASK
    ),
    "post_outbox": Listed(CONVERSATION, "The posts that a device has yet to get"),
    "posts": Listed(CONVERSATION, "Which messages came unasked, and which were read"),
    "tasks_homes": Listed(CONVERSATION, "The pool member that it stays with"),
    "tool_history": Listed(
        CONVERSATION, "The tool calls and results of its turns", text=WITH_TASK, purge=BY_FEATURE
    ),
    "turn_changes": Listed(
        CONVERSATION, "What each turn changed, for undo", text=WITH_TASK, purge=BY_FEATURE
    ),
    # --- journals ---------------------------------------------------------------------------------
    "acknowledged_differences": Listed(JOURNAL, "The differences from peers that you accepted"),
    "acknowledged_files": Listed(JOURNAL, "The missing files that you accepted"),
    "arrival_marks": Listed(JOURNAL, "Each log's size over time, for `--undo-after`"),
    "client_journals": Listed(
        JOURNAL, "The journals that API clients wrote to, for labels", FORBIDS
    ),
    "discarded_entries": Listed(JOURNAL, "Entries that were erased before they were shown"),
    "erased_ids": Listed(JOURNAL, "Digests of erased IDs, so that an erasure can be repeated"),
    "erasure_reports": Listed(JOURNAL, "The order in which readers learn of erasures"),
    "erasures": Listed(JOURNAL, "Who erased each entry, and its record's ID", FORBIDS, text=NEVER),
    "file_trash": Listed(JOURNAL, "Files that are about to be deleted"),
    "file_uploads": Listed(JOURNAL, "Uploaded files that no entry has yet"),
    "idempotency_checks": Listed(
        JOURNAL, "The records to check for repeats after a restore", text=WHEN_DONE
    ),
    "journal_arrivals": Listed(JOURNAL, "The order in which entries arrived here", repair=REBUILT),
    "journal_checkpoints": Listed(JOURNAL, "The signed sizes and hashes of logs", repair=SIGNED),
    "journal_entries": Listed(JOURNAL, "The entries", text=WITH_ENTRY, repair=SIGNED),
    "journal_feed_runs": Listed(
        JOURNAL, "Which run of the node numbered each arrival", repair=REBUILT
    ),
    "journal_file_backlog": Listed(
        JOURNAL, "Entries whose files are not listed yet", repair=REBUILT
    ),
    "journal_file_holders": Listed(JOURNAL, "The peers that have each file", repair=REBUILT),
    "journal_file_removals": Listed(JOURNAL, "Which peers have deleted a file", repair=REBUILT),
    "journal_files": Listed(JOURNAL, "The size, hash and stored name of each file", repair=REBUILT),
    "journal_forks": Listed(JOURNAL, "Proofs that an author forked a log", FORBIDS, repair=REBUILT),
    "journal_handed_over": Listed(
        JOURNAL, "How many entries a fleet's keepers have taken", repair=REBUILT
    ),
    "journal_holes": Listed(JOURNAL, "The ranges that each log lacks", repair=REBUILT),
    "journal_known_gaps": Listed(JOURNAL, "The gaps that you accepted"),
    "journal_late": Listed(JOURNAL, "How many entries arrived too old for `keep`"),
    "journal_logs": Listed(
        JOURNAL, "The state of each log, one per author and run", repair=REBUILT
    ),
    "journal_marks": Listed(JOURNAL, "When entries arrived, for `keep`", repair=REBUILT),
    "journal_names": Listed(JOURNAL, "Its name", repair=REBUILT),
    "journal_patches": Listed(JOURNAL, "Which entries belong to each record", repair=REBUILT),
    "journal_patches_hidden": Listed(
        JOURNAL, "Forked patches that have yet to leave the index", repair=REBUILT
    ),
    "journal_record_feeds": Listed(JOURNAL, "How far the record index has read", repair=REBUILT),
    "journal_record_indexes": Listed(JOURNAL, "The indexes of queries", repair=REBUILT),
    "journal_record_keys": Listed(
        JOURNAL, "The field values in those indexes", text=WITH_ENTRY, repair=REBUILT
    ),
    "journal_record_runs": Listed(
        JOURNAL, "Which run of the node issued each `watch` position", repair=REBUILT
    ),
    "journal_records": Listed(
        JOURNAL,
        "Each record's ID and merged value",
        text="`journal remove`; an erasure keeps the ID",
        repair=REBUILT,
    ),
    "journal_relayed": Listed(JOURNAL, "The logs that use a relaying peer's quota", QUOTA),
    "journal_removals": Listed(JOURNAL, "Whether it was removed, and what `keep` lost"),
    "journal_returns": Listed(JOURNAL, "Entries that arrived a second time", repair=REBUILT),
    "journal_subtrees": Listed(JOURNAL, "Hashes over blocks of entries", repair=SIGNED),
    "journal_tombstones": Listed(
        JOURNAL, "The author, time and hash of erased entries", repair=REBUILT
    ),
    "journal_unsealed": Listed(JOURNAL, "Own entries that are not signed yet", text=WHEN_DONE),
    "journal_withdrawals": Listed(
        JOURNAL, "When a log's entries were withdrawn from readers", repair=REBUILT
    ),
    "own_writers_only": Listed(JOURNAL, "The journals that take only each peer's own writers"),
    "record_use": Listed(JOURNAL, "Whether records or `keep` came first"),
    "retired_records": Listed(
        JOURNAL, "Erased record IDs, which stay blocked", FORBIDS, text=NEVER
    ),
    "tree_bin": Listed(
        JOURNAL, "Hidden copies of erased entries, for undo", text="After the tree's `undo` time"
    ),
    "tree_claims": Listed(JOURNAL, "Neighbors' reports of erasures that are not adopted here"),
    "tree_history": Listed(JOURNAL, "Who wrote and who erased each patch of a record", text=NEVER),
    "tree_journals": Listed(JOURNAL, "Whether its links form a tree", PERMITS),
    "tree_logs": Listed(JOURNAL, "How far each erasure log was read"),
    "tree_nodes": Listed(JOURNAL, "The link behind which each writer sits", PERMITS),
    "tree_rulings": Listed(
        JOURNAL, "The signed erasures, cuts and names of a tree", FORBIDS, text=NEVER
    ),
    "tree_stale": Listed(JOURNAL, "The logs to revisit after a cut"),
    "unshared_journals": Listed(JOURNAL, "New journals whose name may be mistyped"),
    # --- the node ---------------------------------------------------------------------------------
    "arrival_gaps": Listed(NODE, "The periods whose arrival times a restore lost"),
    "audit": Listed(NODE, "The audit log", text="After `audit_retention_days`"),
    "audit_checkpoints": Listed(NODE, "The signed sizes and hashes of the audit log"),
    "audit_clock": Listed(NODE, "The clock at the last audit record"),
    "audit_clock_steps": Listed(NODE, "Clock jumps, to tell the true age of audit records"),
    "audit_dropped": Listed(NODE, "How far audit rows were deleted"),
    "audit_pruned": Listed(NODE, "How far audit records were emptied"),
    "audit_tiles": Listed(NODE, "One hash for each 256 audit records"),
    "clock_setbacks": Listed(NODE, "The times at which the clock went back"),
    "consumers_lost": Listed(NODE, "A mark that a repair lost consumers"),
    "fleet_accepted": Listed(NODE, "The fleet invitations that you accepted", PERMITS),
    "fleet_enrolment": Listed(NODE, "This node's place in its fleet", PERMITS),
    "idempotency_clock": Listed(NODE, "The running time by which idempotency keys age"),
    "kept_defaults": Listed(NODE, "What an upgrade has yet to write to `runtime.toml`"),
    "moved_dates": Listed(NODE, "Expiry dates that moved back with the clock"),
    "pool_drained": Listed(NODE, "A mark that this node takes no pool tasks"),
    "python_runtimes": Listed(NODE, "The hash of the Python runtime that last ran"),
    "schedule_clock": Listed(NODE, "The latest time that the scheduler saw"),
    "self_tags": Listed(NODE, "This node's own pool tags", PERMITS),
    "spend_clock": Listed(NODE, "The clock at the last payment"),
    "spend_offsets": Listed(NODE, "Clock jumps, to tell the true day of a budget"),
    "spend_switch": Listed(NODE, "Whether payments are halted", FORBIDS),
    "store_tables": Listed(NODE, "The tables that this database has had"),
    "tasks_clock": Listed(NODE, "The latest time that the task engine saw"),
    "tasks_mark": Listed(NODE, "Proof that no sent task was lost since a given moment"),
    "tasks_restores": Listed(NODE, "The times of restores, to pause older tasks", FORBIDS),
    "tree_clock": Listed(NODE, "The running time by which hidden copies age"),
    # --- peers ------------------------------------------------------------------------------------
    "accepted_read_only": Listed(PEER, "Its read-only offers that you accepted", PERMITS),
    "address_records": Listed(PEER, "Its signed addresses"),
    "declined_offers": Listed(PEER, "Its journal offers that you declined", FORBIDS),
    "delivered_logs": Listed(PEER, "Which of this node's entries it has"),
    "deploy_orders": Listed(PEER, "The deployments that it has sent"),
    "deploy_rights": Listed(PEER, "What it may deploy here", PERMITS),
    "directory_sightings": Listed(PEER, "When it was last seen"),
    "discarded_by_peers": Listed(PEER, "The entries that it erased before showing them"),
    "fleet_lines": Listed(PEER, "A registrar's invitations", PERMITS | FORBIDS),
    "fleet_papers": Listed(
        PEER, "Each fleet's revocations, and this node's membership", PERMITS | FORBIDS
    ),
    "fleet_revoked_logins": Listed(PEER, "The broker logins that a registrar revoked", FORBIDS),
    "fleet_roll": Listed(PEER, "A registrar's members, also the revoked ones", PERMITS | FORBIDS),
    "fleet_sites": Listed(PEER, "A fleet's broker sites", PERMITS),
    "fleet_uses": Listed(
        PEER, "Who joined with each invitation, to revoke them together", PERMITS | FORBIDS
    ),
    "followed_models": Listed(
        PEER, "The models that it shares, and their accepted prices", PERMITS
    ),
    "former_peers": Listed(PEER, "The keys and names of removed peers"),
    "grants": Listed(PEER, "The grants that this node gave or holds", PERMITS),
    "grants_withdrawn": Listed(PEER, "Withdrawn grants, until they would expire", FORBIDS),
    "informants": Listed(
        PEER, "Who first reported a lost device, and may supply its entries", PERMITS
    ),
    "invitations": Listed(PEER, "Invitations, and who used them", PERMITS),
    "journal_attestations": Listed(
        PEER, "The node that each writing agent belongs to", PERMITS, repair=REBUILT
    ),
    "journal_confirmations": Listed(PEER, "The erasures that it has confirmed", repair=REBUILT),
    "journal_file_peers": Listed(PEER, "Whether it fetches a journal's files", repair=REBUILT),
    "journal_file_usage": Listed(PEER, "The size of its files here", QUOTA, repair=REBUILT),
    "journal_members": Listed(PEER, "The fleet membership of each writer", PERMITS, repair=REBUILT),
    "journal_peers": Listed(PEER, "The journals that it has ever synced"),
    "journal_received": Listed(PEER, "The size of its entries here", QUOTA, repair=REBUILT),
    "kept_records": Listed(
        PEER, "The IDs of erased records whose edits it kept", text="When the peer reports again"
    ),
    "member_tags": Listed(PEER, "The tags of fleet members", PERMITS),
    "members": Listed(PEER, "The fleet memberships that peers have shown", PERMITS),
    "peer_differences": Listed(PEER, "How its journals differ from this node's"),
    "peer_marks": Listed(PEER, "Which writers it takes of each journal"),
    "peer_support": Listed(PEER, "Its release and protocol features"),
    "pending_peers": Listed(PEER, "Unknown nodes that tried to connect"),
    "permits": Listed(PEER, "Its permission to supply a revoked writer's entries", PERMITS),
    "relay_positions": Listed(PEER, "How much of each journal it has taken from this relay"),
    "revocations": Listed(PEER, "The revoked keys of known nodes", FORBIDS),
    "revoked_strangers": Listed(PEER, "The revoked keys of other nodes", FORBIDS),
    "stamps": Listed(PEER, "The last handshake timestamps, against replays"),
    "tasks_peers": Listed(PEER, "The counters and quotas of its task queue", QUOTA),
    "tasks_sponsored": Listed(PEER, "The nodes that share its task quota", QUOTA),
    "tree_moved": Listed(PEER, "What it last delivered of a writer that has moved"),
    "tree_words": Listed(PEER, "The erasures that it reports as applied"),
    # --- schedules --------------------------------------------------------------------------------
    "consumer_added": Listed(SCHEDULE, "The entries whose additions a restore must not repeat"),
    "consumer_aside": Listed(SCHEDULE, "The entries that a consumer set aside"),
    "consumer_copies": Listed(
        SCHEDULE, "Copies of those entries, and why they failed", text=WITH_ENTRY
    ),
    "consumer_denials": Listed(SCHEDULE, "A consumer's calls that you denied"),
    "consumer_file_waits": Listed(SCHEDULE, "The entries that wait for their files"),
    "consumer_handled": Listed(SCHEDULE, "The entries that a consumer has handled"),
    "consumer_pending": Listed(SCHEDULE, "The logs with entries that it has yet to handle"),
    "consumer_sizing": Listed(SCHEDULE, "What sets the size of its batches"),
    "consumers": Listed(SCHEDULE, "Each consumer's state and current batch"),
    "delivered_reminders": Listed(
        SCHEDULE, "Delivered reminders, for a snooze", text=WITH_TASK, purge=BY_FEATURE
    ),
    "notified_runs": Listed(SCHEDULE, "The last run that you were notified of"),
    "schedule_entries": Listed(
        SCHEDULE, "The entries that `on_journal` has seen", purge=BY_FEATURE
    ),
    "schedule_outcomes": Listed(SCHEDULE, "The last post and failure of each schedule"),
    "schedule_runs": Listed(
        SCHEDULE, "The runs whose results are not delivered yet", text=WHEN_DONE
    ),
    "schedules": Listed(
        SCHEDULE, "The last run of each schedule in `runtime.toml`", purge=BY_FEATURE
    ),
    "stored_schedules": Listed(
        SCHEDULE,
        "Reminders, scheduled tasks and watchers",
        text="`schedule remove`",
        purge=BY_FEATURE,
    ),
    # --- secrets ----------------------------------------------------------------------------------
    "secret_revocations": Listed(
        SECRET,
        "Where each secret may no longer be sent",
        FORBIDS,
        purge=KeptBecause("A ban outlives its target."),
    ),
    # --- tasks ------------------------------------------------------------------------------------
    "approvals": Listed(
        TASK, "Its approval requests and their answers", PERMITS, text=WITH_TASK, purge=_WITH_TASKS
    ),
    "approvals_queue": Listed(TASK, "Its place in the queue for approval"),
    "approvals_seen": Listed(
        TASK, "Other nodes' requests that you may answer", PERMITS, text=WITH_TASK
    ),
    "audit_receipts": Listed(
        TASK, "Signed results, as evidence", text=WITH_TASK, purge=_WITH_TASKS
    ),
    "blob_fetches": Listed(TASK, "The files that it is fetching"),
    "delegations": Listed(TASK, "Its subtasks", text=WITH_TASK, purge=BY_FEATURE),
    "journal_committed": Listed(TASK, "The order of finished tasks with staged entries"),
    "journal_staged": Listed(TASK, "Its entries, until it succeeds", text=WHEN_DONE),
    "task_calls": Listed(TASK, "The results of its calls and steps, for replay", text=WHEN_DONE),
    "task_calls_in_doubt": Listed(TASK, "Its calls whose outcome is unknown"),
    "task_cancel_requests": Listed(
        TASK, "How to tell its server of a cancellation", text=WHEN_DONE
    ),
    "task_codes": Listed(TASK, "The version of the code that it started with"),
    "task_confirmations": Listed(TASK, "The changes that it confirmed to you", text=WITH_TASK),
    "task_entry_reads": Listed(TASK, "The entries that it read, in case one is erased"),
    "task_labels": Listed(TASK, "The label of what it has read", FORBIDS, text=WITH_TASK),
    "task_lasting_calls": Listed(TASK, "Its last call with a lasting effect"),
    "task_offers": Listed(TASK, "The calls that your own words justify", PERMITS, text=WHEN_DONE),
    "task_pauses": Listed(TASK, "Why it is paused, and how long it has waited", text=WHEN_DONE),
    "task_questions": Listed(TASK, "Its questions and their replies", text=WITH_TASK),
    "task_steps": Listed(TASK, "The steps that it reports as progress", text=WITH_TASK),
    "task_traces": Listed(TASK, "Its recording", text=WITH_TASK),
    "tasks_movable": Listed(TASK, "Pool tasks that may move to another member", text=WHEN_DONE),
    "tasks_orders": Listed(
        TASK, "Pool tasks that wait for a member", text=WHEN_DONE, purge=_SENDERS
    ),
    "tasks_outbox": Listed(TASK, "Envelopes that a peer has yet to confirm", text=WHEN_DONE),
    "tasks_parked": Listed(
        TASK, "Until when it is parked, and why", text=WHEN_DONE, purge=BY_FEATURE
    ),
    "tasks_parked_keys": Listed(TASK, "What wakes it"),
    "tasks_posted": Listed(TASK, "The envelopes that were sent by mail"),
    "tasks_received": Listed(
        TASK, "Received tasks, with message and result", text=WITH_TASK, purge=_WITH_TASKS
    ),
    "tasks_running": Listed(TASK, "Its attempts, and whether it is held"),
    "tasks_sent": Listed(TASK, "Sent tasks, with their results", text=WITH_TASK, purge=_SENDERS),
    "tasks_unsent": Listed(TASK, "Proof that it has not reached any agent"),
    "tasks_used_ids": Listed(TASK, "Keyed hashes of chosen IDs, so that none runs twice"),
    "unshown_confirmations": Listed(TASK, "Its confirmations that no chat has shown"),
}
