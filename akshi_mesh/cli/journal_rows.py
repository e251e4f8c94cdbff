"""Describe with whom a journal is shared, for `status` and `journal list`."""

from akshi_mesh.api.shapes import JournalInfo


def scope_of(journal: JournalInfo) -> str:
    """Return "mesh" as configured, else "shared" if anyone may sync the journal, else "local"."""
    return "shared" if journal["scope"] == "local" and shares_of(journal) else journal["scope"]


def shares_of(journal: JournalInfo) -> str:
    """Return a phrase such as "with own devices, bob (read-only)", or "" if there is no share."""
    names = [
        f"{share['name']} (read-only)" if share["read_only"] else share["name"]
        for share in journal.get("shares", ())  # a running node of an older release has none
    ] or journal["shared_with"]
    return f"with {', '.join(names)}" if names else ""
