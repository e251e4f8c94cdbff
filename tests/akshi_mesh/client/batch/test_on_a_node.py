"""`task map` and both clients' `map`, on a real node."""

import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import date, datetime
from importlib import import_module
from pathlib import Path

import anyio
import pytest

from akshi_mesh.api.errors import NotFound
from akshi_mesh.client import MapProgress, connect
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.commands.task import map_command
from akshi_mesh.errors import Refused
from akshi_mesh.features.client import operations as clients
from akshi_mesh.features.task import operations as tasks
from tests import machines
from tests.akshi_mesh.features.records.importer import workbook
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

CLERK = """
import akshi

def answer(task):
    for file in task.files:
        return f"{file['filename']} {file['mediaType']} {len(akshi.files.read(file))}"
    if task.text == "fail":
        raise akshi.GiveUp("bad luck")
    if task.text == "ask":
        return str(task.ask("Which?"))
    if task.text == "files":
        file = {"raw": "aGk=", "filename": "../../a.txt", "mediaType": "text/plain"}
        return [file, file, {"url": "https://example.com/a"}, {"data": 1}, {"data": None}]
    return task.text if task.data is None else {"got": task.data}
"""
ECHO = """
import akshi

@akshi.typed
def answer(text: str) -> str:
    return text
"""
LEDGER = """
import akshi, dataclasses, datetime

@dataclasses.dataclass
class Entry:
    amount: float
    due: datetime.date

@akshi.typed
def answer(entry: Entry) -> Entry:
    return entry
"""
QUOTED = r'"C:\new\table.txt"'
ON_WINDOWS = """
import pathlib, akshi_mesh.api.listeners
akshi_mesh.api.listeners.TABLES = [pathlib.Path("absent")]  # Windows has no /proc
from akshi_mesh.client import connect
with connect(sys.argv[1], token=sys.argv[2]) as node:
    print(len(next(node.map("self/clerk", ["files"], state="state"))["files"]))
"""


@pytest.fixture(scope="module")
def node():
    with world.directory() as directory:
        (directory / "clerk.py").write_text(CLERK)
        config = "[clients]\nport = 0\n" + world.agent("clerk", directory / "clerk.py")
        config += world.agent("triage", world.ROOT / "examples/tickets/triage.py")
        (directory / "echo.py").write_text(ECHO)
        config += world.agent("echo", directory / "echo.py")
        (directory / "ledger.py").write_text(LEDGER)
        config += world.agent("ledger", directory / "ledger.py")
        ann = world.node(directory, "ann", config)
        with world.running(ann):
            yield ann


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(node, text, *options, target="self/clerk"):
    return node.type("task", "map", target, "-", "-o", "out", *options, stdin=text.encode())


def written():
    return list(map(json.loads, Path("out").read_text().splitlines()))


def test_finished_batch_says_so_and_repairs_its_output(node):
    assert run(node, "a\nb\n").code == 0
    first = written()
    assert [result["text"] for result in first] == ["a", "b"]
    assert (
        node.must("task", "get", first[0]["id"], "--json").objects[0]["state"] == first[0]["state"]
    )
    Path("out").write_text('{"index": 0, "i')
    again = run(node, "a\nb\n", "--json", target=f"{node.did}/clerk")
    assert (again.code, again.objects[0]["completed"], written()) == (0, 2, first)
    assert "the batch is finished" in again.err
    assert (run(node, "a\nc\n").code, written()) == (2, first)


def test_failure_sets_the_exit_code_and_the_hint_does_not_restart(node):
    done = run(node, "a\nfail\n", "--restart")
    assert (done.code, done.out) == (5, "out: 1 of 2 completed, 1 failed\n")
    assert "bad luck" in written()[1]["error"]
    assert done.err.endswith("task map --output out --retry-failed -- self/clerk -\n")


def test_stopped_batch_shows_the_error(node):
    done = run(node, "a\n" * 100, "--jobs", "10", target="self/absent")
    assert done.code == 5
    assert "20 failures in a row" in done.err
    assert "in a row; line " in done.err
    assert "absent" in done.err
    assert "pending" in done.out


def test_output_without_its_state_needs_a_restart(node):
    Path("out").write_text("precious")
    assert "without its state file" in run(node, "a").err
    assert "line 2" in run(node, "1\n{", "--format", "jsonl", "--restart").err
    assert {path.name: path.read_text() for path in Path().iterdir()} == {"out": "precious"}
    assert run(node, "a", "--restart").code == 0


@pytest.mark.parametrize(
    ("file", "output", "message"),
    [
        ("in.txt", "in.txt", "is the input file"),
        ("in.txt", ".", "expected a file"),
        ("in.txt", "absent/out", "existing directory"),
        ("in.pdf", "out", "--format"),
        ("absent.txt", "out", "could not read"),
    ],
)
def test_unusable_paths_are_refused(node, file, output, message):
    Path("in.txt").write_text("a")
    done = node.type("task", "map", "self/clerk", file, "-o", output, "--restart")
    assert done.code == 2
    assert message in done.err


def test_incomplete_target_is_explained(node):
    assert "self/AGENT" in run(node, "a", target="clerk").err


def test_large_csv_row_keeps_its_mark(node):
    table = f"subject;users\n{'x' * 150_000} refund;12\nb;1.000\n"
    run(node, table, "--format", "csv", target="self/triage")
    large, ambiguous = written()
    assert large["data"] == {"team": "billing", "urgent": True}
    assert ambiguous["code"] == "invalid-input"


def test_table_is_read_as_an_import_reads_it(node):
    table = "Costs\n\namount;due\n1.234,50;4 Mar 2027\n1.200;04/03/2027\n3;31/03/2027\n"
    assert run(node, table, "--format", "csv", target="self/ledger").code == 0
    entries = [(1234.5, "2027-03-04"), (1200, "2027-03-04"), (3, "2027-03-31")]
    assert [tuple(result["data"].values()) for result in written()] == entries
    run(node, table, "--format", "csv", "--restart")
    assert written()[0]["data"] == {"got": {"amount": "1.234,50", "due": "4 Mar 2027"}}


def test_workbook_is_read_unless_a_formula_has_no_result(node):
    rows = [["Costs"], ["amount", "due"], [1.234, (date(2027, 3, 4), "d.m.yy")]]
    command = ("task", "map", "self/ledger", "a.xlsx", "--output=out")
    Path("a.xlsx").write_bytes(workbook(*rows, ["=2*3", "2027-03-04"]))
    assert "row 4: column 'amount'" in node.type(*command).err
    Path("a.xlsx").write_bytes(workbook(*rows))
    node.must(*command)
    assert json.loads(Path("out").read_text())["data"] == {"amount": 1.234, "due": "2027-03-04"}


def test_ignored_column_is_reported_if_a_field_gets_its_default(node):
    node.must("task", "send", "self/triage", '{"subject": "starts the agent"}')
    done = run(node, "Subject,Users?\nrefund,12\n", "--format", "csv", target="self/triage")
    assert "ignores the columns Users?, and uses its default for users" in done.err
    assert done.code == 0


def test_python_string_arrives_as_with_request(node):
    texts = [QUOTED, ' "a" ', '\ufeff"a"', "null", "7", "", f'"{"x" * 100_000}"']
    with connect(home=node.home) as client:
        assert client.request("self/echo", QUOTED) == QUOTED
        assert [result["data"] for result in client.map("self/echo", texts, state="a")] == texts
        assert [result["text"] for result in client.map("self/clerk", ["null"], state="b")] == [
            "null"
        ]


def test_line_loses_its_quotes_with_a_note_unless_they_are_kept(node):
    assert "--keep-quotes" in run(node, QUOTED, target="self/echo").err
    assert written()[0]["data"] == "C:\new\table.txt"
    assert run(node, QUOTED, "--keep-quotes", "--restart", target="self/echo").err == ""
    assert written()[0]["data"] == QUOTED
    node.must("task", "send", "self/clerk", "starts the agent")
    assert run(node, QUOTED, "--restart").err == ""
    assert run(node, QUOTED, "--keep-quotes", "--restart", "--format", "jsonl").code == 2


def test_errors_give_the_line_of_the_file(node):
    table = 'subject,users\n"two\nlines",1\n\nb,many\n'
    done = run(node, table, "--format", "csv", target="self/triage")
    assert "line 5, input 1 " in done.err
    assert [result.get("line") for result in written()] == [None, 5]
    changed = run(node, table.replace("many", "2"), "--format", "csv", target="self/triage")
    assert "line 5, input 1 (counting from 0) has changed" in changed.err


def test_folder_gives_its_own_visible_files_in_order(node):
    arguments = ("task", "map", "self/clerk", ".", "-o", str(Path("out").absolute()))
    Path("out.files").mkdir()
    Path("nested").mkdir()
    Path("link.jpg").symlink_to("b.jpg")
    assert "has no files" in node.type(*arguments).err
    for name, size_bytes in {"b.jpg": 100_000, "a.txt": 0, ".env": 1, "nested/c": 1}.items():
        Path(name).write_bytes(b"x" * size_bytes)
    assert "skipped 3: .env, link.jpg, nested" in node.must(*arguments).err
    assert [(result["input_file"], result["text"]) for result in written()] == [
        ("a.txt", "a.txt text/plain 0"),
        ("b.jpg", "b.jpg image/jpeg 100000"),
    ]
    assert "the batch is finished" in node.must(*arguments).err
    assert node.type(*arguments, "--format", "csv").code == 2


@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_frame_with_gaps_returns_typed_values(node, library):
    @dataclass
    class Reading:
        place: str | None
        count: int | None
        at: datetime | None

    readings = [
        Reading("a", None, datetime.fromisoformat("2026-01-02T03:04")),
        Reading(None, 2, None),
    ]
    frame = import_module(library).DataFrame([vars(reading) for reading in readings])
    with connect(home=node.home) as client:
        results = client.map("self/clerk", frame, returns=dict[str, Reading], state="state")
        assert [result["value"]["got"] for result in results] == readings


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_async_client_takes_files_and_a_result_type(node, backend):
    Path("a.png").write_bytes(b"abc")

    async def main():
        async with connect(home=node.home) as client:
            inputs = [Path("a.png"), date(2026, 1, 2)]
            results = client.map("self/clerk", inputs, returns=dict[str, date], state="state")
            return [result async for result in results]

    file, day = anyio.run(main, backend=backend)
    assert (file["text"], file["code"]) == ("a.png image/png 3", "invalid-result")
    assert day["value"] == {"got": date(2026, 1, 2)}


def test_input_whose_upload_is_refused_fails_alone(node):
    secret = "a-value-that-is-not-guessed"
    options = ("--endpoint", "https://example.com/", "--agent", "triage", "--key", "file")
    stored = node.type("secrets", "set", "key", *options, stdin=secret.encode())
    assert stored.code == 0, stored.err
    run(node, f"{secret}{'x' * 100_000}\nb\n")
    assert [result.get("code") for result in written()] == ["refused", None]


def test_files_are_saved_inside_the_batchs_directory(node):
    run(node, "files")
    (result,) = written()
    *saved, link = result["files"]
    contents = {str(path): path.read_text() for path in Path("out.files").iterdir()}
    assert sorted(contents.items()) == [(file["path"], "hi") for file in saved]
    assert (link["url"], result["data"]) == ("https://example.com/a", [1, None])


def test_unreadable_answer_is_unknown_until_it_is_reread(node, monkeypatch):
    async def download(*_):
        raise NotFound("no such blob")

    with monkeypatch.context() as patch:
        patch.setattr(RequestSender, "download", download)
        assert "1 input may have run" in run(node, "a").err
    (lost,) = written()
    assert run(node, "a", "--retry-failed").code == 0
    assert (lost["code"], lost["id"]) == ("unknown", written()[0]["id"])


def test_task_that_waits_for_a_person_is_shown_and_can_be_cancelled(node, monkeypatch):
    def press_ctrl_c(line):
        if "1 waiting for a person" in line:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(map_command, "_draw", press_ctrl_c)
        patch.setattr(map_command, "STALLED_S", 0)
        interrupted = run(node, "ask\nb\n", "--jobs", "1")
    assert interrupted.code == 130
    assert "task reply" in interrupted.err
    assert "to resume: akshi-node task map" in interrupted.err
    monkeypatch.setattr("akshi_mesh.client.batch.runner.CANCEL_S", world.WAIT_S)
    assert run(node, "", "--cancel").out == "out: 0 of 2 completed, 1 failed, 1 pending\n"
    assert [result["state"] for result in written()] == ["TASK_STATE_CANCELED"]


def test_progress_bar_fits_any_terminal():
    progress = MapProgress(2_000, 497, 3, 64, 2, "", "")
    text = "500/2,000, 3 failed, 2 waiting for a person, 2 min 30 s left"
    assert map_command.progress_line(progress, 10, 100) == f"[#####---------------] {text}"
    assert all(len(map_command.progress_line(progress, 10, width)) <= width for width in range(99))


@pytest.mark.parametrize("backend", ["trio", "asyncio"])
def test_async_client_resumes_after_cancellation_with_values_of_any_size(node, backend):
    @dataclass
    class Visit:
        day: date

    inputs = ["é" * 100_000, Visit(date(2026, 1, 2)), ["x" * 100_000]]

    async def main():
        async with connect(home=node.home) as client:
            with anyio.CancelScope() as scope:
                options = {"state": "state", "on_progress": lambda _: scope.cancel()}
                await anext(client.map("self/clerk", inputs, **options))
            assert scope.cancelled_caught
            return [result async for result in client.map("self/clerk", inputs, state="state")]

    text, small, large = anyio.run(main, backend=backend)
    assert text["text"] == inputs[0]
    assert (small["data"], large["data"]) == ({"got": {"day": "2026-01-02"}}, {"got": inputs[2]})


def test_api_client_on_windows_runs_a_batch_and_counts_only_its_own_tasks(node):
    def unexpired(client, target="self/clerk"):
        return sum(row["count"] for row in client.call(tasks.unexpired, target))

    owner = node.process.client
    run(node, "a")
    added = owner.call(clients.add, "editor", allow=["a2a:self/clerk"])
    url = added.client.urls[0].partition("/a2a")[0]
    argv = (sys.executable, "-c", machines.WINDOWS + ON_WINDOWS, url, added.token)
    assert subprocess.check_output(argv, text=True) == "3\n"
    with connect(url, token=added.token) as client:
        assert unexpired(client) == 1 < unexpired(owner)
        with pytest.raises(NotFound):
            unexpired(client, "self/triage")


def test_node_joins_and_leaves_its_own_pool(node):
    assert "self as PEER" in run(node, "a\n", target="@mine/clerk").err
    for wrong in (["--tag", "mine", "--allow", "a2a:*"], ["--tag", "Not a tag"], []):
        assert node.type("trust", "add", "self", *wrong).code
    assert node.must("trust", "show", "self", "--json").objects[0]["tags"] == []
    assert "@mine" in node.must("trust", "add", "self", "--tag", "mine").out
    assert "@mine" in node.must("trust", "show", "self").out
    assert run(node, "a\n", target="@mine/clerk").code == 0
    assert written()[0]["text"] == "a"
    node.must("trust", "remove", "self", "--tag", "mine")
    assert "does not have" in node.type("trust", "remove", "self", "--tag", "mine").err
    assert "no node has the tag" in run(node, "a\n", "--restart", target="@mine/clerk").err


def test_appended_lines_run_with_the_flag_from_the_hint(node):
    run(node, "a\n")
    first = written()
    refused = run(node, "a\nb\n")
    assert refused.code == 2
    assert "add --append" in refused.err
    assert run(node, "a\nb\n", "--append").code == 0
    assert (written()[:1], written()[1]["text"]) == (first, "b")


@pytest.mark.parametrize("is_repeated", [False, True])
def test_closed_client_unlocks_a_batch_that_continues_unless_another_run_did(node, is_repeated):
    with connect(home=node.home) as client:
        left = client.map("self/clerk", list("abcd"), state="state", jobs=1)
        next(left)
    if is_repeated:
        with connect(home=node.home) as client:
            assert len(list(client.map("self/clerk", list("abcd"), state="state"))) == 4
        with pytest.raises(Refused):
            next(left)
    else:
        assert [result["text"] for result in left] == list("bcd")
        client.close()


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_closed_async_client_unlocks_its_batch(node, backend):
    async def repeat_cell():
        batches = []
        for _ in range(2):
            async with connect(home=node.home) as client:
                batches.append(client.map("self/clerk", ["a", "b"], state="state"))
                assert (await anext(batches[-1]))["text"] == "a"
        for batch in batches:
            await batch.aclose()

    anyio.run(repeat_cell, backend=backend)


def test_large_results_are_written_unchanged_in_one_ascii_line_each(node):
    floats = [number / 7 for number in range(6_000)]
    inputs = [{"v": floats, "data": word, "n": 2**63 - 1} for word in ('a\n"b" \0', "\u2028é")]
    Path("in.jsonl").write_text("\n".join(map(json.dumps, inputs)))
    node.must("task", "map", "self/clerk", "in.jsonl", "--output", "out.jsonl")
    results = map(json.loads, Path("out.jsonl").read_text("ascii").splitlines())
    assert [result["data"]["got"] for result in results] == inputs
