"""Who becomes the owner of a chat, and what everyone else can do."""

from contextlib import suppress

import pytest
import telegram
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.assistant.channels.deltachat import DeltaChat
from akshi_mesh.assistant.channels.store import ChannelStore, all_channels
from akshi_mesh.assistant.channels.telegram import Telegram
from akshi_mesh.features.channels import operations
from akshi_mesh.features.channels.operations import MESSENGERS
from tests.akshi_mesh.assistant.channels.fake_telegram import new_message
from tests.akshi_mesh.assistant.channels.in_memory import OWNER, STRANGER

on_each_messenger = pytest.mark.parametrize("messenger", MESSENGERS)


@on_each_messenger
async def test_only_the_first_user_of_the_link_can_be_confirmed(unpaired, mock_clock, messenger):
    async with unpaired(mock_clock, messenger) as chat:
        link = await chat.add(messenger)
        with pytest.raises(BadRequest):
            await chat.call(operations.confirm, "phone", user=str(OWNER))
        chat.owner.scan(link)
        chat.stranger.scan(link)
        message = await chat.reply()
        candidate = await chat.call(operations.candidate, "phone")
        assert candidate.user == str(OWNER)
        assert candidate.number in message["text"]
        with pytest.raises(BadRequest):
            await chat.call(operations.confirm, "phone", user=str(STRANGER))
        assert chat.stranger.received == []


@on_each_messenger
async def test_candidate_can_do_and_see_nothing_until_confirmed(unpaired, mock_clock, messenger):
    async with unpaired(mock_clock, messenger) as chat:
        chat.owner.scan(await chat.add(messenger))
        number = await chat.reply()
        chat.owner.send("hello")
        await chat.ask()
        assert (chat.node.messages, chat.owner.received) == ([], [number])
        assert [info.state for info in chat.service.listed()] == ["unpaired"]
        assert not chat.node.hooks.notice_sinks[0].is_on()


@on_each_messenger
async def test_expired_pairing_cannot_be_confirmed(unpaired, mock_clock, messenger):
    async with unpaired(mock_clock, messenger) as chat:
        chat.owner.scan(await chat.add(messenger))
        await chat.settle()
        await chat.settle(operations.PAIRING_S)
        with pytest.raises(BadRequest, match="expired"):
            await chat.call(operations.confirm, "phone", user=str(OWNER))


async def test_wrong_code_or_code_in_a_group_makes_no_candidate(unpaired, mock_clock):
    async with unpaired(mock_clock, "telegram") as chat:
        link = await chat.add("telegram")
        code = link.partition("=")[2]
        for text in ("/start", "/start guess", f"/start {code[:-1]}"):
            chat.stranger.send(text)
        chat.stranger.send(f"/start {code}", chat=telegram.Chat(-5, "group"))
        chat.owner.scan(link)
        await chat.settle()
        assert (await chat.call(operations.candidate, "phone")).user == str(OWNER)


@on_each_messenger
async def test_stranger_gets_no_task_no_download_and_no_reply(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        greeting = await chat.reply()
        chat.stranger.send("hello")
        chat.stranger.send("/help")
        chat.stranger.send_file("read this", "a.txt", b"a")
        chat.owner.send("mine")
        assert await chat.reply() == greeting
        assert chat.node.messages == [[{"text": "mine"}]]
        assert (chat.node.blobs, chat.stranger.received) == ([], [])


async def test_owner_in_a_group_and_strangers_edit_are_ignored(paired, mock_clock):
    async with paired(mock_clock) as chat:
        greeting = await chat.reply()
        chat.owner.send("hello", chat=telegram.Chat(-5, "group"))
        stranger = chat.stranger
        edited = new_message(stranger.server, stranger.user, stranger.chat, text="hello")
        stranger.server.push(edited_message=edited)
        assert await chat.reply() == greeting
        assert chat.node.messages == []


@on_each_messenger
async def test_removed_channel_is_cut_off_at_once(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        _, request = await chat.ask()
        await chat.call(operations.remove, "phone")
        chat.owner.send("yes", reply_to=request)
        chat.owner.send("hello")
        assert await chat.reply() == request
        assert (chat.node.answers, chat.node.messages) == ([], [])
        assert chat.node.secrets.injections() == []


@on_each_messenger
async def test_adding_replaces_an_unpaired_channel_but_not_a_paired_one(
    unpaired, mock_clock, messenger
):
    async with unpaired(mock_clock, messenger) as chat:
        await chat.add(messenger)
        chat.owner.scan(await chat.add(messenger))
        await chat.settle()
        await chat.call(operations.confirm, "phone", user=str(OWNER))
        with pytest.raises(BadRequest, match="already exists"):
            await chat.add(messenger)
        assert [info.state for info in chat.service.listed()] == ["ready"]


@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_interrupted_erase_keeps_the_post_position_of_a_restored_channel(
    unpaired, mock_clock, is_cancelled
):
    async with unpaired(mock_clock, "telegram") as chat:
        await chat.add("telegram")
        ChannelStore(chat.node.database, "phone").update(post_number=7, polled_ms=1)

        def interrupt(_name):
            if not is_cancelled:
                raise BadRequest("the secret store is locked")
            scope.cancel()

        chat.node._secrets_remove = interrupt
        with trio.CancelScope() as scope, suppress(BadRequest):
            await chat.add("telegram")
            pytest.fail("adding was not interrupted")
        assert [row.post_number for row in all_channels(chat.node.database)] == [7]
        chat.node.database.execute("DELETE FROM channels")  # the fixture forbids its warning


@pytest.mark.parametrize("is_restored", [False, True])
async def test_removing_a_connecting_channel_fails_its_add_and_is_not_rolled_back(
    unpaired, mock_clock, monkeypatch, is_restored
):
    async def add():
        with pytest.raises(BadRequest, match="stopped"):
            await chat.add("telegram")

    async with unpaired(mock_clock, "telegram") as chat:
        if is_restored:
            await chat.add("telegram")
            ChannelStore(chat.node.database, "phone").update(post_number=7, polled_ms=1)
        monkeypatch.setattr(Telegram, "invite", lambda _: trio.sleep_forever())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(add)
            await chat.settle()
            await chat.call(operations.remove, "phone")
            await chat.settle()
            assert not nursery.child_tasks, "`add` is still waiting"
        assert chat.service.listed() == []
        assert chat.node.secrets.injections() == []


async def test_failed_add_removes_the_token_that_it_has_stored(unpaired, mock_clock):
    async with unpaired(mock_clock, "telegram") as chat:
        keep = chat.node.vault.keep

        async def keep_and_fail(*args, **kwargs):
            await keep(*args, **kwargs)
            raise BadRequest("could not reload the secrets")

        chat.node.vault.keep = keep_and_fail
        with pytest.raises(BadRequest, match="reload"):
            await chat.add("telegram")
        assert chat.node.secrets.injections() == []


async def test_api_url_is_refused_for_a_messenger_without_an_api(unpaired, mock_clock):
    async with unpaired(mock_clock, "deltachat") as chat:
        with pytest.raises(BadRequest, match="--api-url"):
            await chat.add("deltachat", api_url="http://localhost:8081")
        assert chat.service.listed() == []


async def test_delta_chat_link_waits_until_the_core_has_opened_its_inbox(autojump_clock):
    class SlowCore:
        has_opened_inbox = False

        async def call(self, method, *_):
            if method == "wait_for_all_work_done":
                await trio.sleep(5)
                self.has_opened_inbox = True
            return "link" if self.has_opened_inbox else "a link whose first use is ignored"

    assert await DeltaChat(SlowCore()).invite() == "link"
