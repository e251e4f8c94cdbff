"""Stop sending Markdown images, which can leak data, to the tokens that release 0.2 created."""

from typing import Final

from akshi_mesh.features.client.service import TABLES
from akshi_mesh.upgrade.marks import OF_0_2, Marks
from sync.storage.database import Database

# When `--images` was written. Release 0.3 did not mark tokens, but an earlier one is from 0.2.
_IMAGES_OPTION_MS: Final = 1_798_321_035_000


def disable_images(database: Database, marks: Marks) -> list[str]:
    """Treat those tokens like other ones, in the caller's transaction. Return the notes."""
    if not database.has_table("clients"):
        return []
    for table in TABLES:
        database.execute(table)
    notes = []
    sql = "SELECT name, made_ms, name NOT IN clients_without_images FROM clients ORDER BY name"
    for name, made_ms, gets_images in database.rows(sql):
        is_old = marks.release_of("client", name) in OF_0_2
        if is_old:
            notes.append(f"token {name}: a refusal after 10 s is now an error event in its stream")
        if gets_images and (is_old or made_ms < _IMAGES_OPTION_MS):
            database.execute("INSERT INTO clients_without_images VALUES (?)", (name,))
            notes.append(
                f"token {name}: no longer gets Markdown images; if it needs them, create it again "
                "with --images"
            )
        elif gets_images:
            # This token has --images, unless a node that still ran 0.2 created it.
            notes.append(
                f"token {name}: gets Markdown images; if you did not create it with --images, "
                "create it again"
            )
    return notes
