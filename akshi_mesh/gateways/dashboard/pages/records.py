"""The page of one record."""

from starlette.responses import Response

from akshi_mesh.api.errors import NotFound
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.records import operations
from akshi_mesh.gateways.dashboard.view import Get, View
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
    return view.page(
        "record.j2",
        name=name,
        record_id=record_id,
        record=found,
        history=history,
        notes=notes,
        describe_operation=describe_operation,
    )


ROUTES = (Get("/journals/{name}/record", record),)
