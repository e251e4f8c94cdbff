"""Quote the rows of a file in results and refusals."""

from collections.abc import Iterable

from akshi_assistant.errors import NotCalled
from akshi_attachments import marked

_CELL_CHARS = 40  # so that a long description does not hide the amount after it
_ROW_CHARS = 300


def shown(rows: Iterable[list[str]]) -> str:
    """Format rows for the model, one per line, truncating long cells and rows."""
    lines = (" | ".join(cell[:_CELL_CHARS] for cell in row) for row in rows)
    return "\n".join(line.rstrip(" |")[:_ROW_CHARS] for line in lines)


def problem(why: str, data: str) -> NotCalled:
    """Return a refusal that quotes `data` from the file as untrusted."""
    return NotCalled(f"{why}:\n{marked('files', data)}")
