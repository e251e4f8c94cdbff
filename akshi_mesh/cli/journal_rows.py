"""Describe who a journal is shared with, for `status` and `journal list`."""

from akshi_mesh.api.shapes import JournalInfo


def scope_of(journal: JournalInfo) -> str:
    """Return the configured scope, or "shared" for a local journal that a peer may sync anyway."""
    is_shared_anyway = journal["scope"] == "local" and _shared_with(journal)
    return "shared" if is_shared_anyway else journal["scope"]


def offers_of(journal: JournalInfo) -> str:
    """Return a phrase such as "offered by ann, bob (read-only)", or "" if there is no offer."""
    read_only = journal.get("read_only_from", ())
    names = [f"{name} (read-only)" if name in read_only else name for name in journal["offered_by"]]
    return f"offered by {', '.join(names)}" if names else ""


def shares_of(journal: JournalInfo) -> str:
    """Return a phrase such as "with own devices, bob (read-only)", or "" if there is no share."""
    names = _shared_with(journal)
    return f"with {', '.join(names)}" if names else ""


def _shared_with(journal: JournalInfo) -> list[str]:
    """Return the names of the journal's shares, or else of the connected peers that sync it."""
    names = [
        f"{share['name']} (read-only)" if share["read_only"] else share["name"]
        for share in journal["shares"]
    ]
    return names or journal["shared_with"]
