"""The page of one record, on which the owner also resolves its conflicts."""

import re
from urllib.parse import urlencode

from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.resolving import is_choice
from akshi_mesh.gateways.dashboard.view import Get, Post, View
from sandbox.formats.record_updates import describe_operation


async def record(view: View) -> Response:
    """Show a record. Its ID is in the query, because a path segment cannot be `..` or `a/b`."""
    name = view.path["name"]
    record_id = view.query.get("id", "")
    found = (await view.call(operations.get, name, record_id))["record"]
    history = await view.call(operations.history, name, record_id, after=view.query.get("after"))
    if found is None and not history["patches"] and "undone" not in history:
        raise NotFound(f"journal {name!r} has no record {record_id!r}")
    notes = notes_to_show(history)
    summary = await view.call(operations.summary, name, wait_s=0)
    return view.page(
        "record.j2",
        name=name,
        record_id=record_id,
        record=found,
        history=history,
        notes=notes,
        is_read_only=summary["is_read_only"],
        is_choice=is_choice,
        describe_operation=describe_operation,
    )


async def resolve(view: View) -> Response:
    """Write the chosen side of a conflict, unless the record has changed since it was shown."""
    name = view.path["name"]
    record_id = view.query.get("id", "")
    field = view.query.get("field", "")
    version = view.query.get("version", "")
    choice = view.query.get("choice", "")
    if not re.fullmatch(r"[0-9]{1,6}", choice):
        raise BadRequest("choice: expected a number")
    await view.call(operations.resolve, name, record_id, field, int(choice), version=version)
    flash = f"Kept the chosen value of {field}."
    if field == "_deleted":
        is_kept = (await view.call(operations.get, name, record_id))["record"]
        flash = "Kept the record." if is_kept else "Deleted the record."
    view.note_conflicts(name, await view.call(operations.summary, name))
    return view.go(f"/journals/{name}/record?{urlencode({'id': record_id})}", flash=flash)


ROUTES = (Get("/journals/{name}/record", record), Post("/journals/{name}/record", resolve, record))
