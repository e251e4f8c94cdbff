"""End a conflict by choosing one of the writes that it lists."""

from typing import TYPE_CHECKING

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.records.operations import RecordInfo, RecordUpdate, WriteInfo
from sync.journal.redaction import MARK
from sync.records.patch import DELETED

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService


def is_choice(found: RecordInfo, field: str, index: int) -> bool:
    """Return whether the owner can end the conflict in `field` with its value at `index`."""
    writes = found["conflicts"].get(field, [])
    if not 0 <= index < len(writes) or MARK in field:
        return False
    if DELETED in found["conflicts"]:  # any write would also decide that the record stays
        return field == DELETED
    return not writes[index].get("is_operation")


async def write_choice(
    records: RecordService, journal: str, record_id: str, field: str, choice: int, *, version: str
) -> WriteInfo:
    stored = (await records.reader.get(journal, record_id, None))["record"]
    if stored is None or stored["version"] != version:
        raise BadRequest("nothing was written, because the record has changed since you saw it")
    if not is_choice(records.journals.redaction_for(OWNER).data(stored), field, choice):
        raise BadRequest("nothing was written, because the conflict does not have that choice")
    value = stored["conflicts"][field][choice]["value"]
    if field == DELETED and value:
        return await records.writer.delete(OWNER, journal, record_id, version, None)
    fields = {} if field == DELETED else {field: value}
    update = RecordUpdate(id=record_id, fields=fields, version=version, force=True)
    (write,) = await records.writer.update(OWNER, journal, [update], None)
    return write
