"""`records export` on a real node, and its way back through `records update-many`."""

import io
import json
from contextlib import redirect_stdout
from unittest.mock import Mock, patch

import pytest

from akshi_mesh.client import NoNode
from akshi_mesh.features.records import export_command, service
from akshi_mesh.features.records.operations import PAGE_MAX
from akshi_mesh.program.main import main
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        node = world.node(directory, "shop")
        with world.running(node):
            yield node


def stored(node, journal):
    return {record.id: record.value for record in node.process.client.records(journal).list()}


def test_export_has_every_page_and_only_the_matches(node, tmp_path):
    items = {f"i{number:04}": {"qty": number} for number in range(PAGE_MAX + 2)}
    node.process.client.records("items").update_many(items, atomic=False)
    done = node.type("records", "export", "items", "qty > 0", "--output", str(tmp_path / "a.jsonl"))
    assert f"{PAGE_MAX + 1:,} records" in done.out, done
    assert "records update-many items" in done.err
    lines = map(json.loads, (tmp_path / "a.jsonl").read_text().splitlines())
    assert list(lines) == [{"id": name, **value} for name, value in items.items()][1:]
    words = ["records", "export", "items", "--output", "-", "--format", "csv"]
    with redirect_stdout(io.TextIOWrapper(io.BytesIO())) as pipe:
        assert main([*words, "--home", str(node.home)]) == 0
    assert len(pipe.buffer.getvalue().splitlines()) == len(items) + 1


@pytest.mark.parametrize(
    "words",
    [
        ("kept", "--output", "{}.xlsx"),
        ("kept", "--output", "{}/below.csv"),
        ("kept", "--output", "{}", "--format", "jsonl", "--semicolons"),
        ("kept", "qty != 1", "--output", "{}"),
        ("kept", "qyt > 0", "--output", "{}"),
        ("misspelled", "--output", "{}"),
    ],
)
def test_refused_export_leaves_the_existing_file_alone(node, tmp_path, words):
    node.process.client.records("kept").update("a", {"qty": 1})
    (old := tmp_path / "old.csv").write_text("old")
    done = node.type("records", "export", *(word.format(old) for word in words))
    assert done.code, done
    assert "Traceback" not in done.err
    assert {path: path.read_text() for path in tmp_path.iterdir()} == {old: "old"}


def test_stopped_node_is_indexed_once_for_all_pages(tmp_path, monkeypatch):
    monkeypatch.setattr("akshi_mesh.features.records.export.PAGE_MAX", 2)
    with world.directory() as directory:
        stopped = world.node(directory, "stopped")
        with world.running(stopped):
            stopped.process.client.records("items").update_many({name: {} for name in "abcde"})
        with patch.object(service, "build_offline", wraps=service.build_offline) as build:
            stopped.must("records", "export", "items", "--output", str(tmp_path / "a.csv"))
    assert (tmp_path / "a.csv").read_text("utf-8-sig").replace('"', "").split() == ["id", *"abcde"]
    build.assert_called_once()


def test_node_that_stops_halfway_leaves_the_existing_file_alone(tmp_path):
    class StoppingSession:
        as_json = False
        home = Mock()
        require_home = Mock()

        def call(self, _operation, *_arguments, after=None, **_options):
            if after:
                raise NoNode("the node has stopped")
            record = {"id": "a", "value": {}, "files": {}, "conflicts": {}}
            return {"records": [record], "after": "more", "notes": [], "position": "1"}

    (old := tmp_path / "old.csv").write_text("old")
    with pytest.raises(NoNode):
        export_command.export(StoppingSession(), "items", destination=str(old))
    assert {path: path.read_text() for path in tmp_path.iterdir()} == {old: "old"}
