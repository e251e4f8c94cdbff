"""Give each patch that sets a file the bytes of that file."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.files.state import owner_of
from sync.journal.entry import EntryPlace
from sync.records.changes import checked_values
from sync.records.patch import Patch
from sync.records.writing import ChangeRequest, PlannedWrite

if TYPE_CHECKING:
    from akshi_mesh.features.files.uploads import FileUploads
    from akshi_mesh.features.records.service import RecordService


class PatchFiles:
    """The uploads of one call. A call without files never touches the file service."""

    def __init__(self, records: RecordService, caller: Caller, journal: str) -> None:
        self._records = records
        self._owner = owner_of(caller)
        self._journal = journal
        self._upload_ids: dict[tuple[str, str], str] = {}  # by record and field

    @property
    def _uploads(self) -> FileUploads:
        return self._records.files.uploads

    def add(self, request: ChangeRequest, sources: Mapping[str, Any]) -> ChangeRequest:
        """Return `request` with a field for each of the caller's uploads."""
        values = dict(request.values or {})
        for name, source in sources.items():
            if name in values:
                raise BadRequest(f"the field {name[:80]!r} has both a value and a file")
            file = self._uploads.describe(self._owner, self._journal, source)
            values |= checked_values({name: file})
            self._upload_ids[request.id, name] = source["upload"]
        return request._replace(values=values)

    async def copy_written_back(self, planned: Sequence[PlannedWrite]) -> bool:
        """Copy the files that are set again without an upload, and return whether there were any.

        The plan may be outdated after a copy. Without one, this is not a checkpoint.
        """
        count = len(self._upload_ids)
        for plan in planned:
            for name, value in (item for patch in plan.patches for item in patch.values.items()):
                if value.is_file and (plan.id, name) not in self._upload_ids:
                    writes = plan.record.plain_writes(name)
                    earlier = max(old for old in writes if old.value == value)
                    place = EntryPlace.parse(earlier.place)
                    upload = await self._uploads.copy(self._owner, self._journal, place, 0)
                    self._upload_ids[plan.id, name] = upload.id
        return len(self._upload_ids) > count

    def nonce_of(self, record_id: str, patch: Patch) -> bytes:
        """Attach the file of `patch`, if it has one, and return the nonce for its entry."""
        for name, value in patch.values.items():
            if value.is_file:
                return self._uploads.nonce_for([self._upload_ids[record_id, name]])
        return b""

    def discard_unused(self) -> None:
        if self._upload_ids:
            self._uploads.discard(self._upload_ids.values())
