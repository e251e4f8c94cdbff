"""Give an in-memory journal service the secrets of a node."""

from akshi_mesh.features.journal.redaction import CurrentRedaction
from sandbox.rules.secrets import Search, Watch

# Two secrets of the same shape, which sort on opposite sides of most guesses.
SECRET = "q7Zk2VxN9-fLp4RtB8wYc-3HjM6sDg1AeU5"
OTHER_SECRET = "b3Wd8TyK1-mQe5XuC7zVa-9GhN2rFs4JiL6"
PASSWORD = "administrator:hunter2024"


def set_secrets(journals, *strong):
    """Redact `strong` for everyone, and `PASSWORD` for the owner only."""
    watches = [Watch.over(f"key{number}", value.encode()) for number, value in enumerate(strong)]
    for_others = Search(watches)
    for_owner = Search([*watches, Watch.over("password", PASSWORD.encode(), is_guessable=True)])
    journals.journal_search.redaction = CurrentRedaction(lambda: for_others, b"key")
    journals.owner_redaction = CurrentRedaction(lambda: for_owner, b"key", with_parts=True)
