"""Turn off a journal's search index in runtime.toml, for `journal accept --no-index`."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from akshi_mesh.process.config_change import changing, undone_on_failure

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit


async def turn_index_off(path: Path, reload: Callable[[], Awaitable[object]], journal: str) -> None:
    """Set `index = false` for `journal` in the file at `path`, and reload the node.

    Raises:
        OperatorError: The result is invalid, or the node rejected it. The file is unchanged.
    """

    def write() -> "ConfigEdit":
        with changing(path) as edit:
            names = [table.name for table in edit.check().journals]
            if journal in names:
                edit.set(("journals", names.index(journal), "index"), False)
            else:
                edit.append(("journals",), {"name": journal, "index": False})
        return edit

    written = await trio.to_thread.run_sync(write)
    with undone_on_failure(written):
        await reload()
