"""Talk to the owner through Delta Chat's core.

A user ID is the core's contact ID, which is bound to one key. The cursor is the ID of the last
message that was read from the core's database, so the core's events only serve as wake-up calls.
"""

import re
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Any, Final
from urllib.parse import parse_qs, unquote

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.assistant.channels.deltachat_core import DeltaChatCore, running_core
from akshi_mesh.assistant.channels.messenger import (
    ChatEvent,
    ChatText,
    ChatUser,
    ContentRejected,
    IncomingFile,
    Messenger,
    MessengerFailed,
    MessengerKind,
    MessengerLimits,
    SessionLost,
    coordinates,
    rejection_notice,
    unsupported,
    valid_text,
)
from akshi_mesh.assistant.channels.store import ChannelRow
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.process.machine_clock import wall_ms
from identity.blobs import BLOB_BYTES_MAX

LIMITS: Final = MessengerLimits(
    text_units=3_000,
    lines=34,  # clients collapse a message after 38 lines
    has_styles=False,
    has_buttons=False,
    download_bytes=BLOB_BYTES_MAX,
    upload_bytes=18_000_000,  # encodes to the 25 MB that most mail servers accept
    retention_ms=None,
)
ACCOUNT: Final = 1  # each core has one account
IDLE_S: Final = 60.0  # then the connection is checked
FIRST_FETCH_S: Final = 30.0  # for a slow mail server; the pairing link waits for it
DOWNLOAD_MS: Final = 600_000  # how long a large message may hold up the later ones
BATCH_MAX: Final = 100
_SETTINGS: Final = {
    "bot": "1",
    "displayname": "Akshi",
    "delete_device_after": str(30 * 86_400),  # bounds the core's database
}
_DOMAIN: Final = re.compile(r"[A-Za-z0-9.-]{3,253}")
_CONNECTED: Final = 3_000  # the core's connectivity levels "working" and "connected"
_FAILED: Final = 24  # the state of a message that the core has stopped trying to send


class DeltaChat:
    """A `Messenger` for one account."""

    def __init__(self, core: DeltaChatCore) -> None:
        self._core = core
        self._invitation = ""
        self._chats: dict[str, int] = {}  # by user
        self._reacted = 0  # the last message that got a reaction
        self._resent: set[int] | None = None  # None until old failures have been looked for
        self._notices: list[ChatEvent] = []  # about files that the core has given up on

    async def _call(self, method: str, *params: object) -> Any:
        return await self._core.call(method, ACCOUNT, *params)

    async def create(self, link: str) -> str:
        """Set up the account, and return its email address."""
        await self._core.call("add_account")
        await self._call("batch_set_config", _SETTINGS)
        try:
            await self._call("add_transport_from_qr", link)
        except ContentRejected as failure:
            why = str(failure).replace(link, "the link")
            for value in parse_qs(link.partition("?")[2]).get("p", ()):
                why = why.replace(value, "[redacted]").replace(unquote(value), "[redacted]")
            raise MessengerFailed(f"could not set up the Delta Chat account: {why[:300]}") from None
        (transport,) = await self._call("list_transports")
        return valid_text(transport["addr"])

    async def invite(self) -> str:
        # The core ignores all mail that is already there when it first opens the inbox, and that
        # would include the request of a phone that scans the link before then.
        with trio.move_on_after(FIRST_FETCH_S):
            await self._call("wait_for_all_work_done")
        self._invitation = str(await self._call("get_chat_securejoin_qr_code", None))
        return self._invitation

    async def wait_invited(self) -> ChatUser:
        while True:
            for event in await self._core.next_events():
                if event["kind"] == "SecurejoinInviterProgress" and event["progress"] == 1_000:
                    await self._call("set_config_from_qr", self._invitation)  # withdraws it
                    contact = await self._call("get_contact", event["contactId"])
                    name = f"{valid_text(contact['authName'])} <{valid_text(contact['address'])}>"
                    return ChatUser(str(int(contact["id"])), name.strip())

    async def receive(self, user: str, cursor: str) -> tuple[list[ChatEvent], str]:
        chat = await self._chat(user)
        if self._resent is None:
            self._resent = set()
            for message_id in (await self._message_ids(chat))[-BATCH_MAX:]:
                await self._resend_if_failed(message_id)
        with trio.move_on_after(IDLE_S):
            while True:
                events, position = await self._read(user, chat, int(cursor or 0))
                if position != int(cursor or 0) or self._notices:
                    events += self._notices
                    self._notices = []
                    return events, str(position)
                await self._wait_for_change(chat)
        if await self._call("get_connectivity") < _CONNECTED:
            # A new core also sees the current DNS settings, which the jail fixes at its start.
            hint = "check the network connection and the mail account"
            raise SessionLost("Delta Chat could not connect to its mail server", hint=hint)
        return [], cursor

    async def _read(self, user: str, chat: int, after: int) -> tuple[list[ChatEvent], int]:
        events = []
        new_ids = [found for found in await self._message_ids(chat) if found > after]
        for message_id in new_ids[:BATCH_MAX]:
            message = await self._call("get_message", message_id)
            is_signed = str(message["fromId"]) == user and message["showPadlock"]
            if is_signed and not message["isInfo"]:
                is_recent = wall_ms() - message["receivedTimestamp"] * 1_000 < DOWNLOAD_MS
                if message["downloadState"] in {"Available", "InProgress"} and is_recent:
                    break
                event = await self._with_location(chat, message)
                events.append(replace(event, quoted=await self._quoted_by(chat, message)))
            after = message_id
        return events, after

    async def _with_location(self, chat: int, message: dict[str, Any]) -> ChatEvent:
        """Return a message's event, with the place that the core stores apart from it."""
        event = _event_of(message)
        if message.get("hasLocation"):
            sent_s = message["timestamp"]
            for place in await self._call("get_locations", chat, None, sent_s, sent_s):
                if place["msgId"] == message["id"] and place["isIndependent"]:
                    return replace(event, location=coordinates(place))
        return event

    async def _quoted_by(self, chat: int, message: dict[str, Any]) -> ChatEvent | None:
        """Return the message that `message` replies to. The quote itself is only its start."""
        quote = message["quote"]
        if not quote:
            return None
        if quote.get("chatId") == chat:
            with suppress(ContentRejected):  # the message no longer exists
                replied = await self._call("get_message", quote["messageId"])
                return await self._with_location(chat, replied)
        return ChatEvent(key="", message_id=0, text=valid_text(quote["text"]), is_forwarded=True)

    async def _wait_for_change(self, chat: int) -> None:
        """Handle the core's events until one concerns `chat`."""
        is_changed = False
        while not is_changed:
            for event in await self._core.next_events():
                is_changed |= event.get("chatId") in {0, chat}
                if event["kind"] == "MsgFailed":
                    await self._resend_if_failed(event["msgId"])
                elif event["kind"] == "IncomingMsg" and event["chatId"] != chat:
                    with suppress(ContentRejected):  # strangers must not fill the disk
                        await self._call("delete_chat", event["chatId"])

    async def _resend_if_failed(self, message_id: int) -> None:
        """Queue a message again after the core gave up on it, once per session.

        If a file fails again, the owner is told, because their app may show a placeholder for it.
        """
        assert self._resent is not None, "`receive` has started"
        with suppress(ContentRejected):  # the message no longer exists
            message = await self._call("get_message", message_id)
            if message["state"] == _FAILED and message_id not in self._resent:
                self._resent.add(message_id)
                await self._call("resend_messages", [message_id])
            elif message["state"] == _FAILED:
                why = f"the mail server rejected a message: {valid_text(message['error'])[:200]}"
                if not message.get("fileName"):
                    raise MessengerFailed(why, hint="to retry: akshi-node restart")
                notice = rejection_notice(valid_text(message["fileName"]), why)
                event = ChatEvent(key=f"f{int(message_id)}", message_id=0, unsupported=notice)
                self._notices.append(event)

    async def download(self, file: IncomingFile) -> bytes:
        return await trio.to_thread.run_sync(self._core.read_file, file.id, LIMITS.download_bytes)

    async def send_text(
        self,
        user: str,
        text: ChatText,
        buttons: dict[str, str],
        *,
        is_silent: bool = False,  # noqa: ARG002 - only a recipient can mute a chat
    ) -> int:
        assert not buttons, "Delta Chat has no buttons"
        return await self._send(user, {"text": text.text})

    async def edit_text(self, user: str, message_id: int, text: ChatText) -> None:  # noqa: ARG002
        await self._call("send_edit_request", message_id, text.text)

    async def send_file(self, user: str, name: str, data: bytes) -> int:
        if name.lower().endswith(".xdc"):  # clients would run it as an app
            name += ".zip"
        path = await trio.to_thread.run_sync(self._core.write_file, data)
        try:
            return await self._send(user, {"file": str(path), "filename": name, "viewtype": "File"})
        finally:
            path.unlink(missing_ok=True)

    async def _send(self, user: str, message: dict[str, str]) -> int:
        """Hand a message to the core, whose own queue is durable."""
        return int(await self._call("send_msg", await self._chat(user), message))

    async def set_menu(self, user: str, commands: dict[str, str]) -> None:
        """Do nothing, because Delta Chat has no command menu."""

    async def show_working(self, user: str, message_id: int) -> None:  # noqa: ARG002
        if message_id > self._reacted:
            self._reacted = message_id
            await self._call("send_reaction", message_id, ["👀"])

    async def _chat(self, user: str) -> int:
        if user not in self._chats:
            self._chats[user] = await self._call("create_chat_by_contact_id", int(user))
        return self._chats[user]

    async def _message_ids(self, chat: int) -> list[int]:
        return sorted(await self._call("get_message_ids", chat, False, False))


def _event_of(message: dict[str, Any]) -> ChatEvent:
    text = valid_text(message["text"])
    files: tuple[IncomingFile, ...] = ()
    problem = ""
    if message["downloadState"] != "Done":
        problem = "Your message could not be downloaded or decrypted. Send it again."
    elif message["viewType"] == "Call":
        problem = unsupported("Calls")
    elif message["file"]:
        name = valid_text(message["fileName"]) or "file"
        media_type = valid_text(message["fileMime"]) or "application/octet-stream"
        files = (IncomingFile(message["file"], name, media_type, int(message["fileBytes"])),)
    elif not text:
        problem = unsupported("This kind of message")
    if is_voice := message["viewType"] == "Voice" and bool(files):
        problem = unsupported("Voice messages")
    quoted = (message["quote"] or {}).get("messageId")
    return ChatEvent(
        key=str(int(message["id"])),
        message_id=int(message["id"]),
        at_ms=int(message["timestamp"]) * 1_000,
        text=text,
        files=files,
        reply_to=None if quoted is None else int(quoted),
        is_forwarded=bool(message["isForwarded"] or message["overrideSenderName"]),
        author=valid_text(message["overrideSenderName"]),
        is_typed=not message["hasHtml"],  # its text then includes the URLs of links, and more
        is_voice=is_voice,
        unsupported=problem,
    )


def _account_link(credential: str) -> str:
    """Return the link that sets up an account."""
    if credential.lower().startswith(("dcaccount:", "dclogin:")):
        return credential
    domain = credential.removeprefix("https://").removesuffix("/")
    if _DOMAIN.fullmatch(domain) and "." in domain:
        return f"dcaccount:{domain}"
    why = "expected the domain of a chatmail relay, or a dcaccount: or dclogin: link"
    raise BadRequest(why, hint="see docs/howto/messengers.md")


async def _set_up(node: NodeContext, row: ChannelRow, credential: str) -> ChannelRow:
    link = _account_link(credential)
    async with running_core(node, row.name) as core:
        address = await DeltaChat(core).create(link)
    # A new account numbers its messages from the start, even if it has the same address.
    return replace(row, account=secrets.token_hex(8), address=address)


@asynccontextmanager
async def _connect(node: NodeContext, row: ChannelRow) -> AsyncIterator[Messenger]:
    async with running_core(node, row.name) as core:
        if not await core.call("get_all_account_ids"):
            hint = f"remove the channel and add it again: akshi-node channels remove {row.name}"
            raise SessionLost("the Delta Chat account is missing", hint=hint, needs_owner=True)
        await core.call("start_io", ACCOUNT)
        yield DeltaChat(core)


KIND: Final = MessengerKind(
    limits=LIMITS,
    set_up=_set_up,
    connect=_connect,
    credential="relay or link",
    how_to_get="the bot needs its own mail account: enter the domain of a chatmail relay from "
    "https://chatmail.at/relays to create one, or a dclogin: link for an existing account",
    who_reads="the chat is end-to-end encrypted, but anyone who can unlock your phone",
)
