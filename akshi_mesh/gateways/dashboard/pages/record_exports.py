"""Download the records of a journal, or those that a search has found.

The file is built in a temporary file first. A failure therefore shows an error page, and the
response has a length, so the browser can detect an incomplete download.
"""

import tempfile
from contextlib import ExitStack
from functools import partial
from typing import IO

import trio
from starlette.responses import Response

from akshi_mesh.api.errors import BadRequest, Unavailable
from akshi_mesh.api.raw import CHUNK_BYTES, RawResult
from akshi_mesh.api.raw_http import RawResponse
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.export import ExportFormat, RecordExport
from akshi_mesh.gateways.dashboard.hints import runnable
from akshi_mesh.gateways.dashboard.messages import as_download
from akshi_mesh.gateways.dashboard.pages.journals import known_journals
from akshi_mesh.gateways.dashboard.record_table import TableSearch
from akshi_mesh.gateways.dashboard.view import Post, View
from akshi_mesh.presentation.human import plural


async def export(view: View) -> Response:
    name = view.path["name"]
    await known_journals(view)
    try:
        file_format = ExportFormat(view.form.get("format"))
    except ValueError:
        raise BadRequest("format: expected csv, semicolons or jsonl") from None
    file_name = f"{name}.{file_format.extension}"
    with ExitStack() as stack:
        try:
            file = stack.enter_context(await trio.to_thread.run_sync(tempfile.TemporaryFile))
            result = await _write(view, name, file_format, file)
        except OSError as failure:
            raise Unavailable(
                f"could not write the export to a temporary file: {failure.strerror}",
                hint="free some space in the temporary directory, or export from a terminal",
            ) from failure
        size_bytes = file.tell()
        await trio.to_thread.run_sync(file.seek, 0)
        stack.pop_all()  # the response closes it
    view.session.flash = (
        f"Exported {plural(result.count, 'record')} to {file_name}; {'; '.join(result.notes())}. "
        f"To import it again, run this in the folder where you saved it: "
        f"{runnable(result.import_command(name, file_name))}"
    )
    read = partial(trio.to_thread.run_sync, file.read, CHUNK_BYTES)
    body = RawResult(size_bytes, read, trio.wrap_file(file).aclose)
    return as_download(RawResponse(body), file_name)


async def _write(view: View, name: str, file_format: ExportFormat, file: IO[bytes]) -> RecordExport:
    search = TableSearch.of(view.query)
    with await trio.to_thread.run_sync(tempfile.TemporaryFile) as spool:
        result = RecordExport(spool, file_format)
        after = None
        while True:
            page = await view.call(operations.browse, name, search.column, search.text, after=after)
            await trio.to_thread.run_sync(result.add, page["records"])
            after = page["after"]
            if after is None:
                break

        def finish() -> None:
            result.write(file, lambda _: trio.from_thread.check_cancelled())
            file.flush()

        await trio.to_thread.run_sync(finish)
    return result


ROUTES = (Post("/journals/{name}/export", export, is_slow=True),)
