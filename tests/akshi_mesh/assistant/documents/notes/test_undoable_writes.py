"""With `ask_less`, a write after untrusted text is made at once if it can be shown and undone."""

from dataclasses import replace

import pytest
import trio

from akshi_mesh.assistant import turn_changes
from akshi_mesh.assistant.documents.notes import planning, service
from akshi_mesh.assistant.documents.notes.folder import FolderFile
from identity.trust import Capability
from sandbox.mcp_server_spec import McpServerSpec
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.labels import CLEAN, LabelRules
from tests.akshi_mesh.assistant.documents.notes.notes_desk import BOTH, WEB, Desk
from tests.sandbox.fakes import spec

LIST = b"- eggs\r\n- tea"
DENIED = "approval-denied"


class Crash(BaseException):
    """Stands for the end of the node's process."""


def crash(*_):
    raise Crash


@pytest.fixture
def desk(tmp_path):
    desk = Desk(tmp_path)
    desk.spec = replace(desk.spec, labels=LabelRules(ask_less=True))
    (desk.folder / "list.md").write_bytes(LIST)
    yield desk
    desk.database.close()


def attended(desk, label=BOTH):
    return desk.turn("Summarize the page", label, is_attended=True)


def lines(count):
    return "\n".join(f"- item {number}" for number in range(count))


async def undo(desk, turn):
    await desk.notes.undo_task(turn.id, lambda: None)


async def test_changes_are_shown_whole_and_undone_together_after_a_restart(desk):
    turn = attended(desk)
    assert await turn.append("list", "gin") == "done"
    assert await turn.edit("list", "eggs", "rum") == "done"
    assert await turn.append("new", "a\n\nb") == "done"
    assert await turn.append("new", "c") == "done"
    assert desk.confirmed[:3] == [
        "list.md\n+ - gin",
        "list.md\n- - eggs\n+ - rum",
        "new.md (new note)\n+ a\n+ \n+ b",
    ]
    desk.restart()
    await undo(desk, turn)
    assert (desk.files(), desk.asked, len(desk.confirmed)) == ({"list.md": LIST}, [], 4)


async def test_undo_reverts_the_rest_if_one_change_cannot_be_reverted(desk):
    turn = attended(desk)
    await turn.append("list", "gin")
    await turn.append("new", "a")
    (desk.folder / "list.md").write_text("Something else")
    outcomes = await desk.notes.undo_task(turn.id, lambda: None)
    assert [change.path for change, why in outcomes if why] == ["list.md"]
    assert desk.files() == {"list.md": b"Something else"}


async def test_change_without_untrusted_text_is_confirmed_briefly_and_has_no_limit(desk):
    turn = attended(desk, CLEAN)
    assert await turn.append("list", lines(40)) == "done"
    assert desk.confirmed[0].startswith("list.md: item 0; item 1")
    await undo(desk, turn)
    assert desk.files() == {"list.md": LIST}


@pytest.mark.parametrize(
    "changes",
    [
        {"labels": LabelRules()},
        {"labels": LabelRules(ask_less=True, trusted=("files:/notes",))},
        {"labels": LabelRules(ask_less=True, public=("files:/notes",))},
        {"approval": {Capability.FILESYSTEM: ApprovalRule("always")}},
    ],
)
async def test_setting_of_the_agent_makes_it_ask(desk, changes):
    desk.spec = replace(desk.spec, **changes)
    assert await attended(desk, WEB).append("list", "gin") == DENIED


async def test_task_that_nobody_watches_asks(desk):
    assert await desk.turn("Summarize the page", WEB).append("list", "gin") == DENIED


@pytest.mark.parametrize(
    ("reader", "outcome"),
    [
        ("with labels", "done"),
        ("documents", "done"),
        ("elsewhere", "done"),
        ("without labels", DENIED),
        ("server", DENIED),
        ("caller", DENIED),
        ("open", DENIED),
    ],
)
async def test_other_reader_of_the_folder(desk, reader, outcome):
    link = desk.folder.with_name("link")
    link.symlink_to(desk.folder.parent)
    reads = {"filesystem_allowed": (str(link),)}
    server = McpServerSpec("files", argv=("server",), read=(str(desk.folder),))
    settings = {
        "with labels": {**reads, "labels": LabelRules()},
        "documents": {**reads, "builtin": "documents", "source": "/agent.py", "wasm_path": ""},
        "elsewhere": {"filesystem_allowed": (f"{desk.folder}2",)},
        "without labels": reads,
        "server": {"mcp_servers": (server,), "labels": LabelRules()},
        "caller": {"peers_allowed": ("self/wri*",)},
        "open": {**reads, "labels": LabelRules()},
    }
    desk.others.append(spec(name="other", **settings[reader]))
    desk.open_to_others = {"other"} if reader in {"open", "elsewhere"} else set()
    assert await attended(desk).append("list", "gin") == outcome


@pytest.mark.parametrize(
    ("note", "old", "new"),
    [
        ("a b", "b", "<script>"),
        ("a `b` c", "c", "d"),
        ("a `b`", "`b`", "c"),
        ("```js\nsafe()\n```", "safe", "evil"),
        ("---\ncover: a\n---\n", ": a", ": b"),
        ("![a][b]\n\nend", "end", "[b]: https://a.example/c"),
    ],
)
async def test_edit_of_text_that_a_note_app_may_run_asks(desk, note, old, new):
    (desk.folder / "list.md").write_text(note)
    assert await attended(desk, WEB).edit("list", old, new) == DENIED


async def test_change_that_undo_would_not_restore_exactly_asks(desk, monkeypatch):
    monkeypatch.setattr(planning, "undo_exact", lambda note, _: note)
    assert await attended(desk).append("list", "gin") == DENIED


@pytest.mark.parametrize("text", [lines(31), "a" * 2_700, "\u200b" * 500])
async def test_change_that_does_not_fit_one_message_asks(desk, text):
    assert await attended(desk).append("list", f"{text}.") == DENIED


async def test_limit_holds_across_replay_and_undo_and_ends_with_the_turn(desk):
    turn = attended(desk)
    assert await turn.append("list", lines(30)) == "done"
    turn = turn.again()
    assert await turn.append("list", lines(30)) == "done"
    assert len(desk.confirmed) == 1
    await undo(desk, turn)
    assert await turn.append("list", "gin") == DENIED
    assert await attended(desk).append("list", "gin") == "done"


async def test_concurrent_calls_share_the_limit(desk):
    turn = attended(desk)
    async with trio.open_nursery() as nursery:
        for name in "abc":
            nursery.start_soon(turn.append, name, lines(20))
    assert (len(desk.files()), len(desk.confirmed)) == (2, 1)


async def test_turn_cannot_push_a_change_out_of_its_confirmations(desk, monkeypatch):
    monkeypatch.setattr(service, "CHANGES_MAX", 1)
    turn = attended(desk, CLEAN)
    assert [await turn.append("list", text) for text in "ab"] == ["done", "invalid"]


@pytest.mark.parametrize(("note", "outcome"), [("Plain\n", "done"), ("```js\n", "invalid")])
async def test_write_that_a_crash_delayed_is_judged_again(desk, monkeypatch, note, outcome):
    turn = attended(desk)
    with monkeypatch.context() as patch:
        patch.setattr(FolderFile, "stage", crash)
        with pytest.raises(Crash):
            await turn.append("list", "gin")
    (desk.folder / "list.md").write_text(note)
    assert await turn.again().append("list", "gin") == outcome
    assert (b"gin" in desk.files()["list.md"]) == bool(desk.confirmed) == (outcome == "done")


@pytest.mark.parametrize("steps", [["settle"], ["swap", "settle"]])
async def test_start_confirms_a_change_whose_task_never_runs_again(desk, monkeypatch, steps):
    with monkeypatch.context() as patch:
        for step in steps:
            patch.setattr(FolderFile, step, crash)
        with pytest.raises(Crash):
            await attended(desk).append("list", "gin")
    desk.restart()
    await desk.notes.settle_interrupted()
    is_made = "swap" not in steps
    assert (b"gin" in desk.files()["list.md"]) == is_made
    assert desk.confirmed == (["list.md\n+ - gin"] if is_made else [])


async def test_old_and_erased_turns_are_forgotten(desk, monkeypatch):
    monkeypatch.setattr(turn_changes, "TURNS_MAX", 2)
    turns = [attended(desk) for _ in range(3)]
    for turn in turns:
        await turn.append("list", "gin")
    await desk.notes.erase(b"", turns[2].id)
    assert desk.database.rows("SELECT task_id FROM turn_changes") == [(turns[1].id,)]


async def test_note_whose_name_a_note_app_may_run_asks(desk):
    assert await attended(desk).append("{{title}}", "gin") == DENIED


async def test_latest_turn_is_found_only_in_its_own_conversation(desk):
    turn = attended(desk)
    await turn.append("list", "gin")
    found = [desk.notes.turns.log.latest(desk.spec.name, key) for key in (b"key", b"other", None)]
    assert found == [turn.id, None, turn.id]
