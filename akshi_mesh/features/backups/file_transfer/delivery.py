"""Decide whether a destination gets a copy's files now, and record how many it lacks."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.errors import OperatorError
from akshi_mesh.features.backups import store
from akshi_mesh.features.backups.file_transfer.sender import IS_METERED, OutgoingFiles, is_metered
from akshi_mesh.features.backups.progress import FOLDER_KEY, CopyProgress, FilesState
from akshi_mesh.features.backups.sealed_files.file_list import OwnFileList
from identity.errors import AkshiError

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext

IN_TRANSIT: Final = "they are still being sent"
INTERRUPTED: Final = "the transfer was interrupted, and continues when it is back"
_ERROR_CHARS_MAX: Final = 300


async def deliver_files(
    node: NodeContext, progress: CopyProgress, key: bytes, record: Callable[[FilesState], None]
) -> bool:
    """Send the files of the newest copy to the holder `key`, which has confirmed that copy.

    Each change of the holder's state goes to `record`.

    Returns:
        False if the attempt failed, and is worth repeating soon.
    """
    part = progress.parts[-1]
    permit = progress.settings.permit
    try:
        listed = await trio.to_thread.run_sync(
            OwnFileList.load, part.path_in(node.home).parent, permit
        )
    except OSError, ValueError:  # a newer part has replaced it, or soon will
        return True
    files = OutgoingFiles(node, permit, part.id, listed)

    def report(why_unsent: str = "") -> None:
        reasons = +files.left_out  # without the zeros
        if files.unsent:
            reasons[why_unsent] += files.unsent
        why = "; ".join(reasons)
        record(FilesState(key, part.made_ms, files.offer.list_id, reasons.total(), why))

    if key != FOLDER_KEY and listed.files and is_metered(node, key):
        before = progress.files_of(key)
        if before.list_id == files.offer.list_id and not before.missing:
            files.unsent = 0  # the new copy has inherited the list
        report(IS_METERED)
        return True
    files.on_start = lambda: report(IN_TRANSIT)
    try:
        if key == FOLDER_KEY:
            await files.store_in(store.folder_of(Path(progress.settings.folder), node.me))
        else:
            await files.send_to(key)
    except (OperatorError, AkshiError, OSError, trio.TooSlowError) as failure:
        is_offline = key != FOLDER_KEY and key not in node.router.is_linked
        why = str(failure)[:_ERROR_CHARS_MAX] or "it stopped responding"
        report(INTERRUPTED if is_offline else why)
        return False
    report()
    return True
