"""Download the files of entries and records."""

from typing import Final

from starlette.responses import Response

from akshi_mesh.api.errors import FileNotAvailable, NotFound
from akshi_mesh.api.raw_http import RawResponse
from akshi_mesh.features.files import operations
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.gateways.dashboard.messages import as_download, number_in
from akshi_mesh.gateways.dashboard.view import Get, View

FETCH_S: Final = 2.0  # a longer fetch continues behind a page that shows its progress


async def download(view: View) -> Response:
    """Send a file, or show how much of it has arrived. That page's polls never get the file."""
    name = view.path["name"]
    index = number_in(view, "index")
    # This report changes nothing, and is the only operation that finds an entry by its place.
    entry = (await view.call(journals.erasure, name, [view.path["place"]])).entries[0].entry
    if entry is None or index >= len(entry["files"]):
        raise NotFound("there is no such file; its entry may have been erased or removed")
    file = entry["files"][index]
    place = entry["place"]
    wait_s = 0 if view.is_live else FETCH_S
    try:
        opened = await view.call(
            operations.download, name, place, index, wait_s=wait_s, sha256=file["sha256"]
        )
    except FileNotAvailable:
        fetched = await view.call(operations.fetched, name, place, index)
        return view.page("journal_file.j2", status=503, name=name, file=file, fetched_bytes=fetched)
    if view.is_live:
        await opened.aclose()
        return view.page("journal_file.j2", name=name, file=file, fetched_bytes=None)
    return as_download(RawResponse(opened), file["name"])


ROUTES = (Get("/journals/{name}/files/{place}", download),)
