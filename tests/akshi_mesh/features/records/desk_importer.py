"""Fixtures like those of `importer.py`, whose command reaches a `Desk` instead of a node."""

import io
import json
from concurrent.futures import Future
from functools import partial
from threading import Thread

import pytest
import trio

from akshi_mesh.api.operation import OWNER
from akshi_mesh.cli import workbooks
from akshi_mesh.cli.session import Session
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.export import ExportFormat, RecordExport
from sandbox.reader.cell_values import values_in
from tests.akshi_mesh.features.records.desk import Desk
from tests.promises.world import typed


class DeskClient:
    """Calls a desk that runs in another thread, because a command is synchronous."""

    def __init__(self, desk, token):
        self._desk = desk
        self._token = token

    def call(self, operation, *args, **kwargs):
        caller = [OWNER] if operation._wants_caller else []
        call = partial(operation.function, self._desk.records, *caller, *args, **kwargs)
        return json.loads(json.dumps(trio.from_thread.run(call, trio_token=self._token)))

    def update(self, record_id, fields):
        self.call(operations.update, "notes", record_id, fields)

    def values(self):
        page = self.call(operations.list_, "notes")
        return {record["id"]: record["value"] for record in page["records"]}


@pytest.fixture
def records(monkeypatch):
    started = Future()
    finished = trio.Event()

    async def serve():
        started.set_result((Desk(), trio.lowlevel.current_trio_token()))
        await finished.wait()

    thread = Thread(target=trio.run, args=[serve])
    thread.start()
    desk, token = started.result(timeout=60)
    client = DeskClient(desk, token)
    monkeypatch.setattr(Session, "node", lambda _: client)
    yield client
    token.run_sync_soon(finished.set)
    thread.join()


def export(records, file_format=ExportFormat.CSV):
    """Return the text of an export, and the options that it names for its import."""
    file = io.BytesIO()
    result = RecordExport(io.BytesIO(), file_format)
    result.add(records.call(operations.list_, "notes")["records"])
    result.write(file)
    return file.getvalue().decode("utf-8-sig"), result.import_options()


def column(records, name):
    return [fields.get(name) for fields in records.values().values()]


def copy_first_sheet(file, *_, add, **__):
    """Parse a workbook in this process, instead of in the jailed reader."""
    for section in values_in(file, "xlsx", "sheet 0"):
        add(section.text)
    return "Sheet1"


@pytest.fixture
def load(records, tmp_path, monkeypatch):
    monkeypatch.setattr(workbooks, "_copy_sheet", copy_first_sheet)

    def load(content, *options, name="rows.csv", code=0):
        file = tmp_path / name
        file.write_bytes(content.encode() if isinstance(content, str) else content)
        before = records.values()
        done = typed(tmp_path / "home", "records", "update-many", "notes", str(file), *options)
        assert done.code == code, done.err
        assert code == 0 or records.values() == before
        return done

    return load
