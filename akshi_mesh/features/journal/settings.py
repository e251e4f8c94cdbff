"""Change a journal's settings in runtime.toml, for the flags of `journal accept` and `join`."""

from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from akshi_mesh.process.config_change import changing, undone_on_failure

if TYPE_CHECKING:
    from akshi_mesh.config.edit import ConfigEdit


async def write_settings(
    path: Path,
    reload: Callable[[], Awaitable[object]],
    journal: str,
    settings: Mapping[str, str | bool],
) -> None:
    """Write `settings` for `journal` to the file at `path`, and reload the node.

    Raises:
        OperatorError: The result is invalid, or the node rejected it. The file is unchanged.
    """

    def write() -> ConfigEdit:
        with changing(path) as edit:
            names = [table.name for table in edit.check().journals]
            if journal in names:
                for key, value in settings.items():
                    edit.set(("journals", names.index(journal), key), value)
            else:
                edit.append(("journals",), {"name": journal, **settings})
        return edit

    written = await trio.to_thread.run_sync(write)
    with undone_on_failure(written):
        await reload()
