"""A write keeps a note's form, survives editors and crashes, and can be undone."""

import codecs
import errno
import os
import random
import unicodedata
from contextlib import suppress
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.documents.notes import changes, service
from akshi_mesh.assistant.documents.notes.folder import FolderFile
from sandbox.assistant.calls.notes import WriteRequest
from sandbox.assistant.markdown.note_text import NoteText, Splice
from sandbox.assistant.rules.notes import changes_loaded_urls
from sandbox.errors import ActFailed, MalformedInput
from sandbox.kernel import libc, renames
from tests.akshi_mesh.assistant.documents.notes.notes_desk import WEB
from tests.sandbox.fakes import task

FRENCH = "Nous préférons acheter les légumes à côté de la gare, où ils sont déjà préparés.\n\n"
FORMS = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "utf-16": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "utf-16 without a bom": lambda text: text.encode("utf-16-be"),
    "windows-1252": lambda text: (FRENCH + text).encode("cp1252"),
    "no final newline": lambda text: text.rstrip().encode(),
    "decomposed": lambda text: unicodedata.normalize("NFD", text).encode(),
    "blank lines at the end": lambda text: f"{text}\n\n".encode(),
}


class Crash(BaseException):
    """Stands for the end of the node's process."""


@pytest.fixture(autouse=True)
def no_retry_delay(monkeypatch):
    monkeypatch.setattr(service, "RETRY_S", 0)


def once(monkeypatch, owner, name, *, before=lambda: None, after=lambda: None):
    real = getattr(owner, name)

    def wrapped(*arguments):
        monkeypatch.setattr(owner, name, real)
        before()
        result = real(*arguments)
        after()
        return result

    monkeypatch.setattr(owner, name, wrapped)


def save(note, line, *, by_rename):
    target = note.with_name("saving") if by_rename else note
    target.write_text(line + note.read_text())
    target.rename(note)


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
async def test_note_keeps_its_form_and_mode_and_undo_restores_every_byte(desk, form):
    note = desk.folder / "Shopping.md"
    states = [
        "- café\n- tea\n",
        "- café\n- tea\n- crème\n",
        "- thé\n- tea\n- crème\n",
        "- thé\n- tea\n",
    ]
    note.write_bytes(form(states[0]))
    note.chmod(0o640)
    await desk.turn().append("shopping", "crème")
    await desk.turn().edit("shopping", "- café\n- tea", "- thé\n- tea")
    await desk.turn().edit("shopping", "crème", "")
    for state in reversed(states):
        assert (desk.files(), note.stat().st_mode & 0o777) == ({note.name: form(state)}, 0o640)
        outcome = await desk.undo()
    assert outcome is None


async def test_note_of_an_uncertain_encoding_keeps_its_bytes_and_accepts_ascii(desk):
    note = desk.folder / "Shopping.md"
    saved = "- żółty\n".encode("cp1250")
    note.write_bytes(saved)
    await desk.turn().append("shopping", "tea")
    assert note.read_bytes() == saved + b"- tea\n"
    with pytest.raises(MalformedInput, match="save it as UTF-8"):
        NoteText.decode(saved).spliced(Splice(1, (), ("- crème\n",))).encode()


async def test_note_of_an_uncertain_encoding_is_edited_by_the_words_that_were_read(desk):
    note = desk.folder / "Shopping.md"
    note.write_bytes(b"- caf\xe9\n- tea\n")
    await desk.turn().edit("shopping", "café", "café glacé")
    assert note.read_bytes() == b"- caf\xe9 glac\xe9\n- tea\n"
    await desk.turn().edit("shopping", "café glacé", "")
    assert note.read_bytes() == b"- tea\n"
    await desk.undo()
    assert note.read_bytes() == b"- caf\xe9 glac\xe9\n- tea\n"


@pytest.mark.parametrize(
    ("note", "text", "result"),
    [
        ("1. a\n2. b\n   - c\n", "- d\ne", "3. d\n4. e\n"),
        ("* [x] a\n", "- b", "* [ ] b\n"),
        ("- a\n", "# Soup\nBoil.", "\n# Soup\nBoil.\n"),
        ("Monday\n", "Rain.", "Rain.\n"),
        ("| a |\n| - |\n", "| b |", "| b |\n"),
    ],
)
def test_added_text_fits_the_end_of_the_note(note, text, result):
    decoded = NoteText.decode(note.encode())
    assert decoded.spliced(decoded.appending(text)).text == note + result


def test_any_bytes_are_refused_or_survive_unchanged():
    chance = random.Random(82)
    pieces = [
        b"\r",
        b"\n",
        b"\0",
        b"- ",
        b"a",
        b"\xc3\xa9",
        b"\x81",
        b"\xff\xfe",
        b"![",
        b"<a ",
        b"]:",
    ]
    for _ in range(3_000):
        data = b"".join(chance.choices(pieces, k=chance.randrange(8)))
        with suppress(MalformedInput):
            note = NoteText.decode(data)
            assert note.encode() == data
            assert not changes_loaded_urls(note.text, note.text)
            assert b"z" in note.spliced(note.appending("z")).encode()


@pytest.mark.parametrize(
    ("data", "old", "new", "why"),
    [
        (b"a\na\n", "a", "b", "more than once"),
        (b"a\n", "", "b", "does not contain"),
        (b"caf\xe9\n", "caf", "茶", "save it as UTF-8"),
        (b"\0\0\0\1\2", "a", "b", "not a text file"),
    ],
)
async def test_impossible_edit_says_why_and_changes_nothing(desk, data, old, new, why):
    (desk.folder / "Shopping.md").write_bytes(data)
    turn = desk.turn()
    assert await turn.edit("shopping", old, new) == "invalid"
    assert (why in turn.why, desk.files()) == (True, {"Shopping.md": data})


async def test_name_finds_a_note_in_a_subfolder_unless_it_is_ambiguous(desk):
    assert await desk.turn().append("work/To-do", "- a") == "done"
    assert await desk.turn().append("to do list", "b") == "done"
    assert desk.files()["work/To-do.md"] == b"- a\n- b\n"
    assert await desk.turn().append("garden/to-do", "- a") == "done"
    assert await desk.turn().append("to do", "c") == "invalid"


@pytest.mark.parametrize("by_rename", [False, True])
@pytest.mark.parametrize(
    "step",
    [(FolderFile, "stage"), (FolderFile, "swap"), (renames, "exchange"), (FolderFile, "settle")],
)
async def test_save_by_an_editor_during_a_write_is_kept(desk, monkeypatch, step, by_rename):
    note = desk.folder / "Shopping.md"
    once(monkeypatch, *step, before=lambda: save(note, "- ham\n", by_rename=by_rename))
    assert await desk.turn().append("shopping", "milk") == "done"
    assert desk.files() == {note.name: b"- ham\n- eggs\n- tea\n- milk\n"}


async def test_saves_on_both_sides_of_the_swap_are_both_kept(desk, monkeypatch):
    def saving(line):
        return lambda: save(desk.folder / "Shopping.md", line, by_rename=True)

    once(monkeypatch, renames, "exchange", before=saving("- ham\n"), after=saving("- jam\n"))
    assert await desk.turn().append("shopping", "milk") == "done"
    assert sorted(desk.files().values()) == [
        b"- ham\n- eggs\n- tea\n",
        b"- jam\n- eggs\n- tea\n- milk\n",
    ]


async def test_note_that_an_editor_is_still_writing_is_not_replaced(desk):
    with (desk.folder / "Shopping.md").open("a") as editor:
        answer = await desk.turn().append("shopping", "milk")
        editor.write("- ham\n")
    if libc.LINUX:  # other systems cannot tell
        assert (answer, desk.files()) == ("unavailable", {"Shopping.md": b"- eggs\n- tea\n- ham\n"})


async def test_note_that_is_created_during_a_write_is_not_replaced(desk, monkeypatch):
    once(
        monkeypatch, renames, "rename_new", before=lambda: (desk.folder / "a.md").write_text("b\n")
    )
    assert await desk.turn().append("a", "c") == "done"
    assert desk.files()["a.md"] == b"b\nc\n"


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.parametrize("name", ["Shopping.md", "New.md"])
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("step", ["stage", "swap", "settle", "clear", "_confirm"])
async def test_replay_after_a_crash_appends_once(desk, monkeypatch, step, when, name, is_edited):
    def crash():
        # Nothing of the dead process runs, not even its cleanup.
        for method in ("settle", "clear"):
            monkeypatch.setattr(FolderFile, method, lambda *_: crash())
        raise Crash

    owner = service.NoteService if step == "_confirm" else FolderFile
    arm = lambda: once(monkeypatch, owner, step, **{when: crash})  # noqa: E731
    if step == "clear":  # staging clears too
        once(monkeypatch, FolderFile, "swap", after=arm)
    else:
        arm()
    desk.approves = True
    turn = desk.turn("", WEB)
    with pytest.raises(Crash):
        await turn.append(name, "- milk")
    monkeypatch.undo()
    note = desk.folder / name
    if is_edited:
        note.touch()
        save(note, "- ham\n", by_rename=True)
    for _ in range(2):
        assert await turn.again().append(name, "- milk") == "done"
    expected = "- ham\n" * is_edited + "- eggs\n- tea\n" * (name == "Shopping.md") + "- milk\n"
    assert (note.read_text(), len(desk.confirmed), len(desk.asked)) == (expected, 1, 1)
    assert desk.files().keys() == {name, "Shopping.md"}


async def test_full_disk_leaves_the_note_whole(desk, monkeypatch):
    def fail(_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", fail)
    turn = desk.turn()
    assert await turn.append("shopping", "milk") == "unavailable"
    assert "No space" in turn.why
    assert (desk.files(), desk.confirmed) == ({"Shopping.md": b"- eggs\n- tea\n"}, [])


async def test_undo_keeps_later_edits_and_skips_a_passage_that_changed(desk):
    note = desk.folder / "Shopping.md"
    await desk.turn().edit("shopping", "- eggs\n", "")
    await desk.turn().append("shopping", "milk")
    await desk.turn().append("shopping", "jam")
    note.write_text("# List\n- tea\n- milk\n- plum jam\n")
    assert await desk.undo() == ("Shopping.md: - jam", "that passage has changed since")
    assert await desk.undo() == ("Shopping.md: - milk", None)
    assert await desk.undo() == ("Shopping.md: - eggs → (removed)", None)
    assert note.read_text() == "# List\n- eggs\n- tea\n- plum jam\n"


async def test_undo_removes_a_new_note_only_if_nobody_added_to_it(desk):
    await desk.turn().append("a", "one")
    await desk.turn().append("b", "two")
    save(desk.folder / "b.md", "mine\n", by_rename=False)
    await desk.undo()
    await desk.undo()
    assert desk.files() == {"Shopping.md": b"- eggs\n- tea\n", "b.md": b"mine\n"}


async def test_erased_task_leaves_no_text_to_undo(desk):
    await desk.turn().append("shopping", "milk")
    await desk.notes.erase(b"", (1).to_bytes(32, "big"))
    assert desk.database.rows("SELECT * FROM note_changes") == []


async def test_undo_does_not_mistake_an_older_line_for_the_one_that_was_added(desk):
    await desk.turn().append("shopping", "eggs")
    (desk.folder / "Shopping.md").write_text("- eggs\n- tea\n")
    assert await desk.undo() == ("Shopping.md: - eggs", "that passage has changed since")
    assert desk.files() == {"Shopping.md": b"- eggs\n- tea\n"}


async def test_note_with_a_secret_cannot_be_probed_by_edits(desk):
    mask = SimpleNamespace(cover=lambda data: data.replace(b"eggs", b"****"))
    for guess in ("eg", "ex"):
        request = WriteRequest("edit", str(desk.folder), "shopping", guess, "", mask=mask)
        with pytest.raises(ActFailed, match="secrets"):
            await desk.notes.plan(task(), request)


async def test_pruning_keeps_a_change_that_cannot_be_settled_yet(desk, monkeypatch):
    settle = FolderFile.settle

    def fail_for_log(file, swap):
        if file.path == "log.md":
            raise OSError(errno.EIO, "the disk is unavailable")
        return settle(file, swap)

    monkeypatch.setattr(changes, "CHANGES_MAX", 1)
    monkeypatch.setattr(FolderFile, "settle", fail_for_log)
    assert await desk.turn().append("log", "a") == "unknown"
    assert await desk.turn().append("other", "b") == "done"
    assert [change.path for change in changes.ChangeLog(desk.database).pending()] == ["log.md"]
