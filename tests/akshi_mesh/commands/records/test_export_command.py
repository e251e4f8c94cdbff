"""`records export` on a real node, and its way back through `records update-many`."""

import csv
import io
import json
from contextlib import redirect_stdout
from datetime import UTC, datetime
from unittest.mock import Mock, patch

import pytest

from akshi_mesh.client import NoNode
from akshi_mesh.commands.records import export_command
from akshi_mesh.features.records import service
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
    lines = list(map(json.loads, (tmp_path / "a.jsonl").read_text().splitlines()))
    versions = [line.pop("_version") for line in lines]
    assert lines == [{"id": name, **value} for name, value in items.items()][1:]
    assert versions[0] == f"v{node.process.client.records('items').get('i0001').version}"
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
    rows = csv.reader((tmp_path / "a.csv").read_text("utf-8-sig").splitlines())
    assert [record_id for record_id, _ in rows] == ["id", *"abcde"]
    build.assert_called_once()


def test_edited_export_keeps_the_edits_that_were_made_on_the_node(node, tmp_path):
    path = tmp_path / "a.csv"
    people = node.process.client.records("people")
    people.update_many({"1": {"name": "Ann"}, "2": {"name": "Bob"}})
    node.must("records", "export", "people", "--output", str(path))
    people.update("2", {"name": "Rob"})
    path.write_bytes(path.read_bytes().replace(b"Ann", b"Anna"))
    node.must("records", "update-many", "people", str(path))
    assert stored(node, "people") == {"1": {"name": "Anna"}, "2": {"name": "Rob"}}


def test_node_that_stops_halfway_leaves_the_existing_file_alone(tmp_path):
    class StoppingSession:
        as_json = False
        home = Mock()
        require_home = Mock()

        def call(self, _operation, *_arguments, after=None, **_options):
            if after:
                raise NoNode("the node has stopped")
            record = {"id": "a", "value": {}, "version": "0", "files": {}, "conflicts": {}}
            return {"records": [record], "after": "more", "notes": [], "position": "1"}

    (old := tmp_path / "old.csv").write_text("old")
    with pytest.raises(NoNode):
        export_command.export(StoppingSession(), "items", destination=str(old))
    assert {path: path.read_text() for path in tmp_path.iterdir()} == {old: "old"}


def test_history_has_a_row_for_each_change_and_users_stay_text(tmp_path):
    with world.directory() as directory:
        node = world.node(directory, "depot")
        with world.running(node):
            update = ("records", "update", "loans")
            node.must(*update, "a", "qty:=10", "note==1+1", "--by", "=HYPERLINK(1)")
            node.must(*update, "a", "--add", "qty=-1", "--include", "tags=out", "--by", "ann")
            (tmp_path / "b.csv").write_text("id,note\nb,new\n")
            node.must("records", "update-many", "loans", str(tmp_path / "b.csv"), "--by", "bob")
            node.must("records", "delete", "loans", "b", "--by", "007")
            assert node.type(*update, "a", "note=x", "--by", "").code == 2
            assert "self (ann)" in node.must("records", "history", "loans", "a").out
            export = ("records", "export", "loans", "--history", "--output")
            assert "2 changes" in node.must(*export, str(tmp_path / "a.jsonl"), "qty == 9").out
        done = node.must(*export, str(tmp_path / "all.csv"))  # a stopped node exports too
    assert ("4 changes" in done.out, "import" in done.err) == (True, False)
    text = (tmp_path / "all.csv").read_text(encoding="utf-8-sig")
    columns = ("id", "_by", "_change", "note", "qty", "_add qty", "_include tags")
    assert [[row[name] for name in columns] for row in csv.DictReader(io.StringIO(text))] == [
        ["a", "'=HYPERLINK(1)", "update", "'=1+1", "10", "", ""],
        ["a", "ann", "update", "", "", "-1", '["out"]'],
        ["b", "bob", "update", "new", "", "", ""],
        ["b", "007", "delete", "", "", "", ""],
    ]
    last = json.loads((tmp_path / "a.jsonl").read_text().splitlines()[-1])
    assert (last["_writer"], last["_fields"], last["_add qty"]) == ("self", "qty, tags", -1)
    assert datetime.fromisoformat(last["_time"]).tzinfo == UTC
