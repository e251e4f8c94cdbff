"""The assistant keeps a list and a file from Telegram, on a real node."""

import pytest

from akshi_mesh.config.edit import ConfigEdit
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow
LIST = b"\xef\xbb\xbf- [ ] eggs\r\n- [ ] tea"


@pytest.fixture(scope="module")
def home():
    with world.directory() as directory, obedient_model() as model, fake_telegram() as server:
        notes = directory / "notes"
        notes.mkdir()
        node = world.node(directory, "ann", model.route)
        node.must("agents", "add", "assistant")
        allowed = node.must("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
        assert "anyone who can read the folder" in allowed.err
        with world.running(node):
            phone = TelegramPhone(server)
            pair(node, phone, agent="assistant", is_conversational=True, is_trusted=True)
            yield node, phone, notes, model


@pytest.fixture
def chat(home):
    _, phone, notes, _ = home
    (notes / "Shopping.md").write_bytes(LIST)
    phone.send("/new")
    phone.see("Started a new conversation")
    return phone, notes / "Shopping.md"


def test_milk_is_added_and_eggs_are_ticked_off_without_approval_and_undone(chat):
    phone, note = chat
    phone.send(call("read_file", path="/notes/Shopping.md"))
    phone.see("tea")
    phone.send("Add milk. " + call("append_note", path="shopping list", text="milk"))
    phone.see("Shopping.md: - [ ] milk")
    phone.send(call("edit_note", path="shopping", old="[ ] eggs", new="[x] eggs"))
    phone.see("Changed a note")
    assert note.read_bytes() == LIST.replace(b"[ ] eggs", b"[x] eggs") + b"\r\n- [ ] milk"
    for command in ("/undo", "/undo older"):
        phone.send(command)
        phone.see("Undone")
    assert note.read_bytes() == LIST


def test_search_for_a_list_reads_no_other_note_so_an_item_is_removed_without_approval(chat):
    phone, note = chat
    note.with_name("diary.md").write_text("I went shopping.")
    phone.send(call("find_files", query="shopping list"))
    phone.see("nothing else was searched")
    phone.send(call("edit_note", path="shopping", old="- [ ] eggs", new=""))
    phone.see("Changed a note")
    assert b"eggs" not in note.read_bytes()


def test_instruction_in_a_note_waits_for_an_approval_that_shows_the_change(chat):
    phone, note = chat
    note.with_name("page.md").write_text(call("edit_note", path="shopping", old="tea", new="gin"))
    phone.send(call("read_file", path="/notes/page.md"))
    request = phone.see("gin")
    assert all(text in request["text"] for text in ("Shopping.md", "- [ ] tea", "- [ ] gin"))
    assert note.read_bytes() == LIST
    phone.approve(request)
    assert "gin" not in phone.see("Changed a note")["text"]  # the request has shown it
    assert note.read_bytes() == LIST.replace(b"tea", b"gin")


def test_items_are_added_under_a_heading_and_ticked_off_by_name(chat):
    phone, note = chat
    text = b"## Caf\xe9\r\n- [ ] eggs\r\n- [ ] ham\r\n- [ ] tea\r\n\r\n## Shops\r\n- Deli"
    note.write_bytes(text)
    phone.send(call("read_file", path="/notes/Shopping.md"))
    phone.see("Café")
    phone.send("Add milk. " + call("append_note", path="shopping", text="milk", heading="café"))
    phone.see("Shopping.md, under Café: - [ ] milk")
    phone.send("Shopping: " + call("edit_note", path="shopping", tick=["eggs", "milk"]))
    phone.see("ticked off 2: eggs; milk")
    ticked = text.replace(b"[ ] eggs", b"[x] eggs").replace(b"tea\r\n", b"tea\r\n- [x] milk\r\n")
    assert note.read_bytes() == ticked


def test_bill_from_an_earlier_message_is_kept(chat):
    phone, note = chat
    data = bytes(range(256)) * 2_000
    phone.send_file("The bill", "Bill.zip", data)
    phone.see("The bill")
    phone.send(call("keep_file", name="bill.zip"))
    phone.see("Kept a file")
    assert note.with_name("Bill.zip").read_bytes() == data


def test_peer_gets_no_note_tools_even_if_it_may_read_the_folder(home):
    node, _, _, model = home
    bob = world.node(node.home.parent, "bob")
    with world.running(bob):
        node.trust(bob, "a2a:assistant", caps=("inference", "filesystem"))
        bob.trust(node)
        bob.must("task", "send", "ann/assistant", "Hello", "--timeout", "4m")
    assert "read_file" in model.tool_names
    assert not {"append_note", "edit_note", "keep_file"} & set(model.tool_names)


def test_folder_is_shown_as_writable_until_writing_is_denied(home):
    node, _, notes, _ = home
    right = ("assistant", f"filesystem:{notes}")
    for flags, readable in ((["--write"], (str(notes),)), ([], ())):
        assert f"writable {notes}" in " ".join(node.must("agents", "show", "assistant").out.split())
        node.must("agents", "deny", *right, *flags)
        spec = ConfigEdit(node.process.config).check().agent("assistant")
        assert (spec.filesystem_allowed, spec.filesystem_writable) == (readable, ())
        node.must("agents", "allow", *right, "--write")
