"""Talk to Telegram's Bot API by long polling.

The token is part of every URL, so no error or log line may contain a URL. The HTTP client's errors
name only the host, and Telegram's own descriptions are redacted here.
"""

import json
import re
import secrets
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from typing import Any, Final
from urllib.parse import quote

import trio

from akshi_mesh.api.errors import BadRequest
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
    coordinates,
    join_lines,
    unsupported,
    valid_text,
)
from akshi_mesh.assistant.channels.store import ChannelRow, all_channels
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.http.client import HttpClient, RequestContext
from akshi_mesh.storage.hold import CONFIRM, AccessKind
from sandbox.errors import MalformedInput, PortRefused, RequestFailed
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import OF_NODE, PLAIN

LIMITS: Final = MessengerLimits(
    text_units=4_096,
    lines=4_096,
    has_styles=True,
    has_buttons=True,
    download_bytes=20_000_000,
    upload_bytes=50_000_000,
    retention_ms=24 * 3_600_000,
)
TOKEN: Final = re.compile(r"[0-9]{1,20}:[A-Za-z0-9_-]{16,100}")
POLL_S: Final = 50  # below the 60 s after which many proxies close an idle connection
SILENCE_S: Final = POLL_S + 20.0
UPLOAD_S: Final = 600.0  # 32 MiB at 0.5 Mbit/s
RESPONSE_BYTES_MAX: Final = 21 << 20  # a file, or 100 updates
BURST_MESSAGES: Final = 5  # Telegram asks for one message per second, and tolerates short bursts
CONFLICT_S: Final = 5.0  # each new poll ends the other program's, so do not compete with it
RETRY_S_MAX: Final = 3_600.0
_UPDATE_KINDS: Final = ("message", "edited_message", "callback_query")
_FILE_KINDS: Final = {"document": "file", "video": "video.mp4", "audio": "audio.mp3"}
# A Bot API server before version 7.0 marks a forward only with `forward_date`.
_OTHER_AUTHORS: Final = ("forward_origin", "forward_date", "via_bot", "sender_business_bot")
# The entities that leave their text visible and do not mark it as a quote. Others, such as a
# spoiler or a collapsed quote, can hide part of what the owner pasted.
_PLAIN_ENTITIES: Final = frozenset(
    {"bold", "italic", "underline", "strikethrough", "code", "pre", "custom_emoji"}
    | {"url", "email", "phone_number", "text_link"}
    | {"mention", "text_mention", "hashtag", "cashtag", "bot_command"}
)
# Telegram reports these events of a private chat as messages, although the owner wrote nothing.
_SERVICE_KINDS: Final = frozenset(
    {"pinned_message", "message_auto_delete_timer_changed", "chat_background_set"}
    | {"write_access_allowed", "connected_website", "proximity_alert_triggered"}
    | {"forum_topic_created", "forum_topic_edited", "forum_topic_closed", "forum_topic_reopened"}
    | {"checklist_tasks_added", "checklist_tasks_done", "poll_option_added", "poll_option_deleted"}
    | {"gift", "unique_gift", "gift_upgrade_sent", "paid_message_price_changed"}
    | {"successful_payment", "refunded_payment", "managed_bot_created"}
)
_MALFORMED: Final = (
    LookupError,
    TypeError,
    ValueError,
    OverflowError,
    AttributeError,
    RecursionError,
)


class Telegram:
    """A `Messenger` for one bot. `token` returns its token, and `hint` says how to replace it."""

    def __init__(self, api_url: str, token: Callable[[], str], *, hint: str) -> None:
        self._api_url = api_url
        self._token = token
        self._hint = hint
        self._client = HttpClient()
        self._code = ""
        self._next_send_s = trio.current_time() - BURST_MESSAGES
        self._is_polling_well = False

    def close(self) -> None:
        self._client.close()

    async def identify(self) -> ChatUser:
        """Return the bot's ID and user name."""
        match await self._call("getMe"):
            case {"id": int(bot_id), "username": str(username)}:
                return ChatUser(str(bot_id), f"@{valid_text(username)}")
        raise self._not_telegram()

    async def invite(self) -> str:
        bot = await self.identify()
        self._code = secrets.token_urlsafe(16)
        return f"https://t.me/{quote(bot.name[1:], safe='')}?start={self._code}"

    async def wait_invited(self) -> ChatUser:
        wanted = f"/start {self._code}".encode()
        cursor = ""
        while True:
            updates, cursor = await self._poll(cursor)
            for update in updates:
                with suppress(*_MALFORMED):
                    message = update["message"]
                    sender = message["from"]
                    is_private = _is_private(str(sender["id"]), sender, message["chat"])
                    if is_private and secrets.compare_digest(message["text"].encode(), wanted):
                        # Confirm this update, so that nothing up to it is taken for a message.
                        offset = update["update_id"] + 1
                        await self._call("getUpdates", offset=offset, limit=1)
                        return _user_of(sender)

    async def receive(self, user: str, cursor: str) -> tuple[list[ChatEvent], str]:
        updates, cursor = await self._poll(cursor)
        events = list(events_of(updates, user))
        for press in (event for event in events if event.button):
            # This only stops the button's spinner. It fails for a press from before a restart.
            with suppress(MessengerFailed):
                await self._call("answerCallbackQuery", callback_query_id=press.key[1:])
        return events, cursor

    async def _poll(self, cursor: str) -> tuple[list[Any], str]:
        """Return the next updates, and the offset that confirms them.

        The offset is empty if there is nothing to confirm. An old offset would discard new updates
        once Telegram restarts its numbering.
        """
        # After a failure, a short poll shows recovery at once. It is also small, in case a full
        # batch was too large.
        options = {"timeout": POLL_S, "limit": 100} if self._is_polling_well else {"limit": 10}
        if cursor:
            options["offset"] = int(cursor)
        self._is_polling_well = False
        updates = await self._call("getUpdates", allowed_updates=_UPDATE_KINDS, **options)
        # The token may have been revoked during the long poll. This then raises, and the updates
        # stay unconfirmed at Telegram.
        self._token()
        self._is_polling_well = True
        match updates:
            case []:
                return [], ""
            case [*_, {"update_id": int(last)}]:
                return updates, str(last + 1)
        raise self._not_telegram()

    async def download(self, file: IncomingFile) -> bytes:
        match await self._call("getFile", file_id=file.id):
            case {"file_path": str(path)}:
                # With --local, a self-hosted server returns DIRECTORY/TOKEN/PATH. The node never
                # opens that, because a server could name any of the node's own files.
                path = valid_text(path).rpartition(f"/{self._token()}/")[2]
            case _:
                raise ContentRejected("Telegram no longer has the file")
        if path.startswith("/"):
            raise ContentRejected("Telegram sent an invalid file path")
        status, data = await self._request("GET", "file/bot", quote(path))
        if status == 404 and self._api_url != KIND.api_url:
            hint = (
                "put a web server in front of it that serves its directory, or add the channel "
                "again without --api-url; see docs/howto/messengers.md"
            )
            raise ContentRejected("your Bot API server does not serve files", hint=hint)
        if status != 200:
            raise self._failure(status, {})
        return data

    async def send_text(
        self, user: str, text: ChatText, buttons: dict[str, str], *, is_silent: bool = False
    ) -> int:
        message: dict[str, Any] = {"chat_id": int(user)}
        if is_silent:
            message["disable_notification"] = True
        if buttons:
            row = [{"text": label, "callback_data": data} for label, data in buttons.items()]
            # A phone truncates the labels of more than two buttons in a row.
            rows = [[button] for button in row] if len(row) > 2 else [row]
            message["reply_markup"] = {"inline_keyboard": rows}
        return await self._put_text("sendMessage", text, **message)

    async def edit_text(self, user: str, message_id: int, text: ChatText) -> None:
        try:
            await self._put_text("editMessageText", text, chat_id=int(user), message_id=message_id)
        except ContentRejected as rejection:
            if "not modified" not in str(rejection):  # a retry after a lost response
                raise

    async def _put_text(self, method: str, text: ChatText, **message: object) -> int:
        message |= {"text": text.text, "link_preview_options": {"is_disabled": True}}
        entities = [
            {"type": style, "offset": offset, "length": length}
            for style, offset, length in text.entities
        ]
        await self._pace()
        if entities:
            with suppress(ContentRejected):  # the text matters more than its styles
                return self._id_of(await self._call(method, **message, entities=entities))
        return self._id_of(await self._call(method, **message))

    async def send_file(self, user: str, name: str, data: bytes) -> int:
        """Send a plain document, because Telegram recompresses whatever it takes for media."""
        await self._pace()
        boundary = secrets.token_hex(16)
        part = f"--{boundary}\r\nContent-Disposition: form-data; name="
        safe_name = re.sub(r'["\\\r\n]', "_", name)
        head = (
            f'{part}"chat_id"\r\n\r\n{user}\r\n'
            f'{part}"disable_content_type_detection"\r\n\r\ntrue\r\n'
            f'{part}"document"; filename="{safe_name}"\r\n'
            "Content-Type: application/octet-stream\r\n\r\n"
        )
        body = b"".join((head.encode(), data, f"\r\n--{boundary}--\r\n".encode()))
        media_type = f"multipart/form-data; boundary={boundary}"
        response = await self._request(
            "POST", "bot", "sendDocument", body, media_type, timeout_s=UPLOAD_S
        )
        return self._id_of(self._result(*response))

    async def set_menu(self, user: str, commands: dict[str, str]) -> None:
        scope = {"type": "chat", "chat_id": int(user)}
        listed = [{"command": name, "description": does} for name, does in commands.items()]
        if listed:
            await self._call("setMyCommands", commands=listed, scope=scope)
        else:
            await self._call("deleteMyCommands", scope=scope)

    async def show_working(self, user: str, message_id: int) -> None:  # noqa: ARG002
        await self._call("sendChatAction", chat_id=int(user), action="typing")

    async def _pace(self) -> None:
        self._next_send_s = max(self._next_send_s, trio.current_time() - BURST_MESSAGES) + 1
        await trio.sleep_until(self._next_send_s)

    async def _call(self, method: str, **arguments: object) -> Any:
        body = json.dumps(arguments).encode()
        return self._result(*await self._request("POST", "bot", method, body))

    async def _request(
        self,
        verb: str,
        prefix: str,
        path: str,
        body: bytes = b"",
        media_type: str = "application/json",
        *,
        timeout_s: float = SILENCE_S,
    ) -> tuple[int, bytes]:
        # The causes are dropped, because a malformed URL's error would quote the token.
        try:
            url = Url.parse(f"{self._api_url}/{prefix}{self._token()}/{path}")
            with self._client.share.charged():
                async with self._client.connection(url, is_private=True) as connection:
                    response = await connection.ask(
                        verb,
                        url,
                        [("Content-Type", media_type)],
                        body,
                        context=RequestContext(),
                        bytes_max=RESPONSE_BYTES_MAX,
                        timeout_s=timeout_s,
                    )
                    return response.status, await response.read()
        except MalformedInput:
            raise ContentRejected("Telegram sent an invalid file path") from None
        except RequestFailed as failure:
            why = f"could not reach Telegram: {failure.why}"
            raise MessengerFailed(why, hint="check the network connection and [proxy]") from None

    def _result(self, status: int, body: bytes) -> Any:
        try:
            response = dict(json.loads(body))
        except _MALFORMED:
            if status < 500 and status != 413:
                raise self._not_telegram() from None
            response = {}
        if status != 200 or "result" not in response:
            raise self._failure(status, response)
        return response["result"]

    def _failure(self, status: int, response: dict[str, Any]) -> MessengerFailed:
        said = valid_text(response.get("description"))
        said = said.replace(self._token().partition(":")[2], "[redacted]")[:200]
        if status == 401 or (status == 404 and response):
            why = "Telegram rejected the bot token"
            return MessengerFailed(why, hint=self._hint, needs_owner=True)
        if status == 403 or "chat not found" in said:
            hint = "open the bot's chat in Telegram, and tap Restart"
            return MessengerFailed("the bot is blocked in Telegram", hint=hint, needs_owner=True)
        if status == 409:
            why = "another program receives this bot's messages, by polling or with a webhook"
            hint = "stop that program or old node, or revoke the token with @BotFather"
            return MessengerFailed(why, hint=hint, retry_s=CONFLICT_S, needs_owner=True)
        why = f"Telegram returned {status}" + (f": {said}" if said else "")
        match response:
            case {"parameters": {"retry_after": int(retry_s)}}:
                why = "Telegram is limiting this bot's request rate"
                return MessengerFailed(why, retry_s=min(retry_s, RETRY_S_MAX))
        return ContentRejected(why) if status in {400, 404, 413} else MessengerFailed(why)

    def _id_of(self, message: object) -> int:
        match message:
            case {"message_id": int(message_id)}:
                return message_id
        raise self._not_telegram()

    def _not_telegram(self) -> MessengerFailed:
        return MessengerFailed(f"{self._api_url} did not respond like Telegram's Bot API")


def events_of(updates: list[Any], user: str) -> Iterator[ChatEvent]:
    """Yield the events that come from `user` in the private chat. Others are dropped."""
    for update in updates:
        # A stranger must not be able to stall the channel with an update that we cannot parse.
        with suppress(*_MALFORMED):
            if press := update.get("callback_query"):
                if _is_private(user, press["from"], press["message"]["chat"]):
                    button = valid_text(press["data"]) or "?"
                    yield ChatEvent(key=f"b{valid_text(press['id'])}", message_id=0, button=button)
                continue
            message = update.get("message") or update["edited_message"]
            if not _is_private(user, message["from"], message["chat"]):
                continue
            if not _SERVICE_KINDS.isdisjoint(message):
                continue
            if "message" in update:
                yield _event_of(message)
            elif "location" not in message:  # a live location is edited again and again
                why = "Edits are not passed to the agent. Send a new message instead."
                yield ChatEvent(key=f"e{int(update['update_id'])}", message_id=0, unsupported=why)


def _is_private(user: str, sender: dict[str, Any], chat: dict[str, Any]) -> bool:
    return chat["type"] == "private" and str(sender["id"]) == str(chat["id"]) == user


def _user_of(sender: dict[str, Any]) -> ChatUser:
    names = [valid_text(sender.get(key)) for key in ("first_name", "last_name")]
    if username := valid_text(sender.get("username")):
        names.append(f"(@{username})")
    return ChatUser(str(int(sender["id"])), " ".join(filter(None, names)))


def _event_of(message: dict[str, Any]) -> ChatEvent:
    text = valid_text(message.get("text") or message.get("caption"))
    entities = message.get("entities") or message.get("caption_entities") or ()
    links = [valid_text(entity["url"]) for entity in entities if entity["type"] == "text_link"]
    is_plain = all(entity["type"] in _PLAIN_ENTITIES for entity in entities)
    files = [_file_of(message[kind], name) for kind, name in _FILE_KINDS.items() if kind in message]
    if "photo" in message:  # the last size is the largest
        files.append(_file_of({"mime_type": "image/jpeg", **message["photo"][-1]}, "photo.jpg"))
    problem = ""
    if "voice" in message:
        files = [_file_of(message["voice"], "voice.ogg")]
        problem = unsupported("Voice messages")
    elif "video_note" in message:
        problem = unsupported("Video messages")
    elif not text and not files:
        problem = unsupported("This kind of message")
    replied = message.get("reply_to_message")
    return ChatEvent(
        key=str(int(message["message_id"])),
        message_id=int(message["message_id"]),
        at_ms=int(message["date"]) * 1_000,
        text=text,
        files=tuple(files),
        reply_to=int(replied["message_id"]) if replied else None,
        is_forwarded=any(key in message for key in _OTHER_AUTHORS),
        author=_author_of(message),
        quoted=_quoted_by(message),
        location=_location_of(message),
        is_typed=is_plain and "audio" not in message,  # Telegram does not mark forwarded music
        hidden_links=join_lines(*links),
        is_voice="voice" in message,
        album=valid_text(message.get("media_group_id")),
        unsupported=problem,
    )


def _quoted_by(message: dict[str, Any]) -> ChatEvent | None:
    """Return the message that `message` replies to, which may be in another chat."""
    replied = message.get("reply_to_message") or {}
    if external := message.get("external_reply"):
        replied = {**external, "forward_origin": external["origin"]}
    if passage := message.get("quote"):
        replied = {**replied, "text": passage["text"], "entities": passage.get("entities")}
        replied.pop("caption_entities", None)
    return _event_of({"message_id": 0, "date": 0, **replied}) if replied else None


def _author_of(message: dict[str, Any]) -> str:
    match message.get("forward_origin"):
        case {"sender_user": user}:
            return _user_of(user).name
        case {"sender_user_name": name} | {"sender_chat": {"title": name}}:
            return valid_text(name)
        case {"chat": {"title": name}}:
            return valid_text(name)
    return ""


def _location_of(message: dict[str, Any]) -> str:
    venue = message.get("venue") or {}
    place = venue.get("location") or message.get("location")
    names = [valid_text(venue.get(key)) for key in ("title", "address")]
    return join_lines(*names, coordinates(place)) if place else ""


def _file_of(file: dict[str, Any], default_name: str) -> IncomingFile:
    return IncomingFile(
        valid_text(file["file_id"]),
        valid_text(file.get("file_name")) or default_name,
        valid_text(file.get("mime_type")) or "application/octet-stream",
        int(file.get("file_size", 0)),
    )


async def _set_up(node: NodeContext, row: ChannelRow, token: str) -> ChannelRow:
    if node.hold.holds(AccessKind.SECRETS):  # `_connect` would wait silently
        raise BadRequest("this node is on hold, and uses no secrets", hint=CONFIRM)
    hint = "copy the whole token from your chat with @BotFather"
    if not TOKEN.fullmatch(token):
        raise BadRequest("expected a bot token such as 123456:ABC-DEF…", hint=hint)
    try:
        url = Url.parse(row.api_url)
    except MalformedInput:
        url = None
    if url is None or url.query or token.partition(":")[2] in url.path:
        raise BadRequest("--api-url expects an address such as http://localhost:8081")
    api_url = str(url).rstrip("/")
    with closing(Telegram(api_url, lambda: token, hint=hint)) as client:
        bot = await client.identify()
    for other in all_channels(node.database):
        if other.account == bot.id:
            hint = f"create another bot, or run: akshi-node channels remove {other.name}"
            raise BadRequest(f"the channel {other.name} already uses {bot.name}", hint=hint)
    user = OF_NODE + row.secret
    # The binding keeps the token from every agent. No request carries this header.
    await node.vault.keep(
        row.secret, token, endpoint=api_url, agent=user, header="X-Bot-Token", format=PLAIN
    )
    return replace(row, api_url=api_url, account=bot.id, address=bot.name)


@asynccontextmanager
async def _connect(node: NodeContext, row: ChannelRow) -> AsyncIterator[Messenger]:
    await node.hold.wait_for(AccessKind.SECRETS)
    _token_of(node, row, is_audited=True)
    hint = f"get a token from @BotFather, then: akshi-node secrets rotate {row.secret}"
    with closing(Telegram(row.api_url, lambda: _token_of(node, row), hint=hint)) as client:
        yield client


def _token_of(node: NodeContext, row: ChannelRow, *, is_audited: bool = False) -> str:
    """Read the token for each request, so that rotating or revoking it applies at once."""
    try:
        url = Url.parse(row.api_url)
        found = node.secrets.injections(OF_NODE + row.secret, url, "POST", are_sent=is_audited)
    except PortRefused as refusal:
        why = f"the bot token cannot be used: {refusal.why}"
        raise MessengerFailed(why, hint="akshi-node secrets list", needs_owner=True) from None
    token = next((secret.value for secret in found if secret.name == row.secret), "")
    if not (TOKEN.fullmatch(token) and token.startswith(f"{row.account}:")):
        why = f"the secret {row.secret} is missing, or is not a token for {row.address}"
        rotate = f"akshi-node secrets rotate {row.secret}"
        hint = rotate if token else f"akshi-node channels remove {row.name}"
        raise MessengerFailed(why, hint=hint, needs_owner=True)
    return token


KIND: Final = MessengerKind(
    limits=LIMITS,
    set_up=_set_up,
    connect=_connect,
    credential="bot token",
    how_to_get="to get a bot token, open https://t.me/BotFather in Telegram and send /newbot",
    who_reads="Telegram, and anyone who takes over your Telegram account,",
    api_url="https://api.telegram.org",
)
