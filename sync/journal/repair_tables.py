"""Tell the code that rebuilds a damaged database how to treat each journal table."""

from typing import Final

# `salvage_journals` copies these as far as their signatures verify.
SIGNED_TABLES: Final = ("journal_entries", "journal_checkpoints", "journal_subtrees")
# If one of these lost rows, whole logs may be lost without a trace.
CATALOG_TABLES: Final = ("journal_names", "journal_logs")
# These record which entries the consumers have handled, so they are in doubt once entries return.
PROGRESS_TABLES: Final = ("consumer_handled",)
# `rebuild_client_journals` restores the lost rows of this table from the entries.
CLIENT_JOURNALS_TABLE: Final = "client_journals"
# Earlier releases did not have these tables, and journals can be verified without them.
OPTIONAL_TABLES: Final = (
    *("journal_records", "journal_record_feeds", "journal_record_runs"),
    *("journal_record_indexes", "journal_record_keys"),
    *("journal_patches", "journal_patches_hidden"),
    *("journal_members", "journal_relayed"),
    *("journal_arrivals", "journal_feed_runs", "journal_withdrawals", "journal_returns"),
    *("journal_files", "journal_file_usage", "journal_file_backlog"),
    *("journal_file_holders", "journal_file_peers", "journal_file_removals"),
    *("journal_marks", "journal_tombstones", "journal_confirmations", "journal_peers"),
)
_LATER_COLUMNS: Final = (
    ("journal_logs", "unsynced_from"),  # added in format 16
    ("journal_logs", "erased"),  # in format 18
    ("journal_logs", "withheld"),  # in format 18
)


def is_optional_column(table: str, column: str) -> bool:
    """Return whether journals can be verified although `table` lacks `column`."""
    # No log depends on the staged entries.
    return table == "journal_staged" or (table, column) in _LATER_COLUMNS
