"""Which messages are commands, the command menu, paused tasks and service messages."""

import pytest
import telegram

from akshi_mesh.api.errors import PeerSilent
from akshi_mesh.assistant.channels.menu import RETRY_S
from akshi_mesh.assistant.channels.messenger import MessengerFailed
from akshi_mesh.features.channels import operations
from akshi_mesh.features.chat.operations import CommandReply
from tests.akshi_mesh.assistant.channels.commands import record_commands
from tests.akshi_mesh.assistant.channels.in_memory import OWNER

both_messengers = pytest.mark.parametrize("messenger", ["telegram", "deltachat"])
MENU = ["new", "stop", "status", "cost", "model", "reminders", "memory", "undo", "help"]


def pause(chat, **info):
    hint = "akshi-node task resume 00000000"
    chat.node.update(is_held=True, why="it crashed twice", hint=hint, created_ms=0, **info)


@both_messengers
@pytest.mark.parametrize("is_trusted", [True, False])
async def test_command_reaches_the_node_with_the_chats_trust(
    paired, mock_clock, messenger, is_trusted
):
    options = {"is_conversational": True, "is_trusted": is_trusted}
    async with paired(mock_clock, messenger, **options) as chat:
        commands = record_commands(chat, CommandReply("2*3*4 \x1b", "akshi-node status"))
        chat.owner.send("/Model@akshi_test_bot  large ")
        reply = await chat.reply()
        assert reply["text"] == "⚙️ 2*3*4 \\x1b\nOn your computer, run: akshi-node status"
        assert commands == [("model", "large", is_trusted)]
        assert chat.node.messages == []


async def test_failed_command_is_reported_and_not_passed_on(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        record_commands(chat, PeerSilent("server did not answer"))
        chat.owner.send("/cost")
        assert "/cost failed: server did not answer" in (await chat.reply())["text"]
        assert chat.node.messages == []


@pytest.mark.parametrize(
    "send",
    [
        lambda phone: phone.send("/weather Oslo"),
        lambda phone: phone.send("/status/report.txt"),
        lambda phone: phone.send("/kind"),
        lambda phone: phone.forward("/model large"),
        lambda phone: phone.send_file("/model large", "a.txt", b"a"),
        lambda phone: phone.send(
            "/model large", entities=[telegram.MessageEntity("blockquote", 0, 12)]
        ),
    ],
    ids=["unknown", "path", "internal", "forward", "caption", "quote"],
)
async def test_other_text_with_a_slash_goes_to_the_agent(paired, mock_clock, send):
    async with paired(mock_clock, is_conversational=True) as chat:
        commands = record_commands(chat)
        send(chat.owner)
        await chat.settle(20)
        assert commands == []
        assert len(chat.node.messages) == 1


async def test_plain_channel_passes_status_on_and_has_no_menu(paired, mock_clock):
    async with paired(mock_clock) as chat:
        chat.owner.send("/status")
        chat.owner.send("/help")
        assert "/status" not in (await chat.reply())["text"]
        assert chat.node.messages == [[{"text": "/status"}]]
        assert not [name for name, _ in chat.owner.server.calls if name.endswith("MyCommands")]


async def test_menu_and_help_follow_the_setting(paired, mock_clock):
    async with paired(mock_clock) as chat:
        await chat.call(operations.set_, "phone", is_conversational=True)
        chat.owner.send("/help")
        assert "/reminders" in (await chat.reply())["text"]
        assert chat.owner.server.menus == {OWNER: MENU}
        await chat.call(operations.set_, "phone", is_conversational=False)
        await chat.settle()
        assert chat.owner.server.menus == {}


async def test_menu_failure_leaves_the_channel_working_and_is_retried(paired, mock_clock):
    async with paired(mock_clock, is_conversational=True) as chat:
        server = chat.owner.server
        server.failures["deleteMyCommands"] = MessengerFailed("Telegram returned 502")
        await chat.call(operations.set_, "phone", is_conversational=False)
        chat.owner.send("hello")
        await chat.settle()
        assert len(chat.node.messages) == 1
        assert [channel.state for channel in chat.service.listed()] == ["ready"]
        assert server.menus == {OWNER: MENU}
        server.failures.clear()
        await chat.settle(RETRY_S + 10)
        assert server.menus == {}


@both_messengers
async def test_paused_task_is_resumed_from_the_phone(paired, mock_clock, messenger):
    async with paired(mock_clock, messenger) as chat:
        commands = record_commands(chat)
        chat.owner.send("hello")
        await chat.settle()
        pause(chat)
        notice = (await chat.reply())["text"]
        assert "akshi-node" not in notice
        assert "/resume_00000000" in notice
        chat.owner.forward("/resume_00000000")
        chat.owner.send("/resume_00000000")
        await chat.settle()
        assert commands == [("resume", f"{1:032x}", True)]
        chat.node.update(1, is_held=False)
        await chat.settle()
        pause(chat, number=1)
        assert (await chat.reply())["text"] == notice


async def test_failed_resume_names_the_terminal_command(paired, mock_clock):
    async with paired(mock_clock) as chat:
        record_commands(chat, PeerSilent("server needs an upgrade"))
        chat.owner.send("hello")
        await chat.settle()
        pause(chat)
        await chat.settle()
        chat.owner.send("/resume_00000000")
        assert "run: akshi-node task resume" in (await chat.reply())["text"]


async def test_resume_of_a_task_from_elsewhere_goes_to_no_node(paired, mock_clock):
    async with paired(mock_clock) as chat:
        commands = record_commands(chat)
        chat.owner.send("/resume_0123abcd")
        assert "not waiting" in (await chat.reply())["text"]
        assert commands == []


async def test_untrusted_chat_is_told_where_to_resume_a_task(paired, mock_clock):
    async with paired(mock_clock, is_trusted=False) as chat:
        chat.owner.send("hello")
        await chat.settle()
        pause(chat)
        assert "On your computer, run: akshi-node task resume" in (await chat.reply())["text"]


async def test_service_messages_get_no_reply(paired, mock_clock):
    async with paired(mock_clock) as chat:
        greeting = await chat.reply()
        timer = {"message_auto_delete_time": 86_400}
        chat.owner.send(pinned_message=greeting["message"])
        chat.owner.send(api_kwargs={"message_auto_delete_timer_changed": timer})
        chat.owner.send(write_access_allowed=telegram.WriteAccessAllowed())
        assert await chat.reply() is greeting
        assert chat.node.messages == []
        chat.owner.send(dice=telegram.Dice(3, "🎲"))
        assert "cannot be passed" in (await chat.reply())["text"]
