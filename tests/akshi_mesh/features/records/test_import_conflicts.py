"""An import refuses in advance exactly the rows that the node would refuse."""

import json
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import RecordConflict
from akshi_mesh.commands.records.importing.checking import CheckedFile
from akshi_mesh.commands.records.importing.findings import ImportFindings
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.staging import StagedUpdate, Staging
from akshi_mesh.commands.records.importing.writing import ImportWriter
from akshi_mesh.features.records import operations
from sync.errors import RecordRefused
from tests.akshi_mesh.features.records.desk import Desk


def is_accepted(obstacles, fields, *, force):
    node = SimpleNamespace(call=lambda *_, **__: obstacles)
    options = ImportOptions(file=Path("a.csv"), force=force)
    checked = CheckedFile(ImportFindings("a.csv"), [])
    with closing(Staging()) as staging, suppress(RecordConflict):
        staging.add_update(StagedUpdate(2, "17", fields, "", {}), is_stored=True)
        ImportWriter(node, "notes", options, staging, checked).check()
        return True
    return False


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("fields", [{"a": 1}, {"a": 2}, {"b": 1}, {"b": 2}, {"c": None}, {"c": 1}])
@pytest.mark.parametrize("rival", [{"a": 2}, {"_deleted": True}])
async def test_check_agrees_with_the_node_about_a_conflict(rival, fields, force):
    desk = Desk()
    for rank, values in enumerate([{"a": 1, "b": 1}, rival], 1):
        desk.sign_in_new_log("17", json.dumps({"rank": rank, "seen": {}, "set": values}))
    assert (await desk.get("17"))["record"]["conflicts"]
    obstacles = await operations.obstacles.function(desk.records, "notes", ["17", "new"])
    was_written = False
    with suppress(RecordRefused):
        was_written = bool(await desk.update("17", fields, force=force))
    assert is_accepted(obstacles, fields, force=force) == was_written
