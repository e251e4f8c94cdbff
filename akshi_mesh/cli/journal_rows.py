"""Describe who a journal is shared with, for `status` and `journal list`."""

from akshi_mesh.api.shapes import JournalInfo


def scope_of(journal: JournalInfo) -> str:
    """Return the configured scope, or "shared" for a local journal that a peer may sync anyway."""
    return "shared" if journal["scope"] == "local" and shares_of(journal) else journal["scope"]


def shares_of(journal: JournalInfo) -> str:
    """Return a phrase such as "with own devices, bob (read-only)", or "" if there is no share."""
    names = [
        f"{share['name']} (read-only)" if share["read_only"] else share["name"]
        for share in journal.get("shares", ())  # missing if the node still runs an older release
    ]
    names = names or journal["shared_with"]  # the connected peers that sync it
    return f"with {', '.join(names)}" if names else ""
