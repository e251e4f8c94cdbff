"""What reaches the phone after a restore."""

import time
from contextlib import closing

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.assistant.channels.restore import restore_chats
from akshi_mesh.assistant.channels.store import SCHEMA, ChannelRow, ChannelStore
from akshi_mesh.features.channels import operations
from akshi_mesh.process.home import Home
from sync.storage.database import MEMORY, Database
from tests.akshi_mesh.assistant.channels.fake_telegram import TelegramPhone, fake_telegram
from tests.akshi_mesh.assistant.channels.world import pair
from tests.promises import world


@pytest.mark.slow("processes")
@pytest.mark.parametrize("keeps_chats", [False, True])
@pytest.mark.job("extended")
def test_reminder_that_fell_due_after_the_backup_reaches_the_phone(monkeypatch, keeps_chats):
    with world.directory() as directory, fake_telegram() as api:
        passphrase = directory / "passphrase"
        passphrase.write_text("correct horse")
        passphrase.chmod(0o600)
        node = world.node(directory, "n", world.agent("clerk", "echo"))
        phone = TelegramPhone(api)
        with world.running(node):
            pair(node, phone)
            node.must("schedule", "add", "clerk", "Old news", "--at", "in 0.1s", "--remind")
            phone.see("Old news")
            adding = ("schedule", "add", "clerk", "Call Bo", "--at", "in 5s", "--remind", "--json")
            (job,) = node.must(*adding).objects
        monkeypatch.setenv("AKSHI_PASSPHRASE_FILE", str(passphrase))
        node.must("backup", str(directory / "backup"))
        node.home.rename(directory / "old")
        node.must(
            "restore", str(directory / "backup"), "--keep-access", *["--keep-chats"][:keeps_chats]
        )
        monkeypatch.delenv("AKSHI_PASSPHRASE_FILE")
        world.wait_until(lambda: time.time() * 1_000 > job["next_ms"], "the reminder's time")
        with world.running(node):
            if not keeps_chats:
                with pytest.raises(BadRequest):  # a mistyped token must not lose the reminder
                    node.process.client.call(
                        operations.add, "telegram", "1:x", agent="clerk", is_trusted=True,
                        api_url=api.url,
                    )  # fmt: skip
                pair(node, phone)
            phone.see("Call Bo")
            phone.send("Anyone there?")
            phone.see("Anyone there?")
        assert sum("Old news" in sent["text"] for sent in phone.received) == 1


def restore(chat, directory, *, has_account=True):
    account = directory / "channels/phone/accounts/id"
    account.mkdir(parents=True)
    if has_account:
        (account / "dc.db").touch()
    return restore_chats(chat.node.database, Home(directory), keeps_chats=True)


async def test_kept_deltachat_skips_mail_from_before_the_restore(paired, mock_clock, tmp_path):
    async with paired(mock_clock, "deltachat") as chat:
        account = chat.service.get("phone").account
        restore(chat, tmp_path)
        assert chat.service.get("phone").account != account
        chat.owner.send("pay the bill", timestamp=int(time.time()) - 60)
        assert "Skipped your messages" in (await chat.reply())["text"]
        assert chat.node.messages == []
        chat.owner.send("hello")
        await chat.settle()
        assert len(chat.node.messages) == 1


async def test_deltachat_without_its_account_is_unpaired(paired, mock_clock, tmp_path):
    async with paired(mock_clock, "deltachat") as chat:
        (note,) = restore(chat, tmp_path, has_account=False)
        assert "channels add deltachat" in note
        assert not chat.service.get("phone").owner


async def test_old_button_decides_nothing_in_a_kept_chat(paired, mock_clock, tmp_path):
    async with paired(mock_clock) as chat:
        _, request = await chat.ask()
        restore(chat, tmp_path)
        chat.owner.approve(request)
        assert "no longer open" in (await chat.reply())["text"]
        assert chat.node.answers == []


@pytest.mark.parametrize("keeps_chats", [False, True])
def test_restore_drops_the_queues_but_not_an_unsent_post(tmp_path, keeps_chats):
    with closing(Database.open(MEMORY, schemas=SCHEMA)) as database:
        database.execute("CREATE TABLE posts (number INTEGER, id BLOB)")
        database.execute("INSERT INTO posts VALUES (7, x'ab'), (8, x'cd')")
        store = ChannelStore(database, "phone")
        store.save(ChannelRow("phone", "telegram", "did/agent", True, owner="1", post_number=8))
        store.receive({"text": "pay the bill"})
        store.enqueue("post cd 1", {"text": "Call Bo", "post": "cd"})
        restore_chats(database, Home(tmp_path), keeps_chats)
        assert (store.row.post_number, store.inbox(1), store.by_key("post cd 1")) == (7, [], None)
        assert bool(store.row.owner) == keeps_chats
