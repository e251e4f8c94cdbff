"""A strict fake of Telegram's Bot API, and the phones of its users.

It is written from Telegram's documentation, and has never been compared with Telegram. To limit
shared mistakes, python-telegram-bot's types build its responses and check its requests, and
test_fake_telegram.py runs that library against it. Anything that the node must never do, such as
leaving previews on, is recorded in `violations`.
"""

import datetime
import email
import email.policy
import inspect
import itertools
import json
import re
import sys
import threading
from contextlib import contextmanager
from urllib.parse import parse_qsl, unquote

import telegram
from telegram.constants import FileSizeLimit, InlineKeyboardButtonLimit, MessageLimit

from tests.http_server import LoopbackServer, QuietHandler

TOKEN = "7301946258:AAHx3Zq9vKp2LmW8sT4nYb6RcJ1dUe5GfQo"
BOT = telegram.User(7301946258, "Akshi", is_bot=True, username="akshi_test_bot")
WAIT_S = 120.0
STYLES = {"bold", "italic", "strikethrough", "code", "pre", "expandable_blockquote"}
_JSON_FIELDS = {"chat_id", "offset", "limit", "timeout", "entities", "reply_markup"}
_JSON_FIELDS |= {"allowed_updates", "link_preview_options"}


class ApiError(Exception):
    """An error response: a status, a description and perhaps a number of seconds."""


def check_text(text, entities):
    """Raise ApiError if Telegram would reject this text, or drop some of its entities."""
    units = text.encode("utf-16-le")
    if not text.strip() or len(units) // 2 > MessageLimit.MAX_TEXT_LENGTH:
        raise ApiError(400, "Bad Request: message is empty or too long")
    if len(entities) > MessageLimit.MESSAGE_ENTITIES:
        raise ApiError(400, "Bad Request: too many entities")
    ranges = []
    for given in entities:
        entity = telegram.MessageEntity.de_json(given)
        start, end = entity.offset, entity.offset + entity.length
        if entity.api_kwargs or not 0 <= start < end <= len(text.rstrip().encode("utf-16-le")) // 2:
            raise ApiError(400, "Bad Request: can't parse entities")
        units[2 * start : 2 * end].decode("utf-16-le")  # fails within a surrogate pair
        ranges.append((start, end, entity.type))
    for (start, end, kind), (inner_start, inner_end, inner) in itertools.permutations(ranges, 2):
        if start <= inner_start < end and {kind, inner} & {"code", "pre"}:
            raise ApiError(400, "Bad Request: code cannot overlap other entities")
        if start < inner_start < end < inner_end:
            raise ApiError(400, "Bad Request: entities must be nested")


def arguments_of(media_type, body):
    """Decode the body of a request."""
    if media_type == "application/json":
        return json.loads(body)
    if not media_type.startswith("multipart/"):
        fields = dict(parse_qsl(body.decode()))
    else:
        head = f"Content-Type: {media_type}\r\n\r\n".encode()
        fields = {}
        for part in email.message_from_bytes(head + body, policy=email.policy.HTTP).iter_parts():
            data = part.get_payload(decode=True)
            name = part.get_param("name", header="content-disposition")
            fields[name] = (part.get_filename(), data) if part.get_filename() else data.decode()
    return {name: json.loads(v) if name in _JSON_FIELDS else v for name, v in fields.items()}


class _Handler(QuietHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        path = unquote(self.path).removeprefix(f"/file/bot{self.server.token}/documents/")
        if self.server.serves_files and path in self.server.files:
            self.send_body(200, self.server.files[path])
        else:
            self.send_body(404, b'{"ok":false,"error_code":404,"description":"Not Found"}')

    def do_POST(self):
        body = self.read_body()
        token, _, method = self.path.removeprefix("/bot").partition("/")
        try:
            if token != self.server.token:
                raise ApiError(401, "Unauthorized")
            arguments = arguments_of(self.headers.get("content-type", ""), body)
            status, response = 200, {"result": self.server.call(method, arguments)}
        except ApiError as error:
            status, description, *retry = error.args
            response = {"error_code": status, "description": description}
            response |= {"parameters": {"retry_after": retry[0]}} if retry else {}
        self.send_body(status, json.dumps({"ok": status == 200, **response}))


class FakeTelegram(LoopbackServer):
    """The server. `failures` maps a method to the error that it returns until that is removed.

    A self-hosted server has `serves_files` only behind a web server. With --local, it returns
    absolute paths within its `directory`.
    """

    def __init__(self, port=0):
        super().__init__(_Handler, port)
        self.token = TOKEN
        self.changed = threading.Condition()
        self.updates = []  # not confirmed yet
        self.sent = []  # the bot's messages
        self.calls = []
        self.files = {}
        self.serves_files = True
        self.directory = None
        self.failures = {}
        self.violations = []
        self.menus = {}  # the command names, by chat
        self.update_ids = itertools.count(500_000)
        self.message_ids = itertools.count(1)
        self._poller = None

    def handle_error(self, request, client_address):
        if not isinstance(error := sys.exception(), ConnectionError):
            self.violations.append(repr(error))

    def wait(self, find):
        """Return the first true result of `find`."""
        with self.changed:
            found = self.changed.wait_for(find, WAIT_S)
        assert found, ([sent["text"][:200] for sent in self.sent[-5:]], self.violations)
        return found

    def push(self, **content):
        with self.changed:
            self.updates.append(telegram.Update(next(self.update_ids), **content).to_dict())
            self.changed.notify_all()

    def call(self, method, arguments):
        name = re.sub("[A-Z]", lambda capital: f"_{capital[0].lower()}", method)
        inspect.signature(getattr(telegram.Bot, name)).bind(None, **arguments)
        with self.changed:
            self.calls.append((method, arguments))
            self.changed.notify_all()
            if method in self.failures:
                raise self.failures[method]
            return getattr(self, f"_{name}")(**arguments)

    def _get_me(self):
        return BOT.to_dict()

    def _get_updates(self, offset=0, limit=100, timeout=0, allowed_updates=()):
        assert 1 <= limit <= 100
        assert set(allowed_updates) <= set(telegram.Update.ALL_TYPES)
        self.updates = [update for update in self.updates if update["update_id"] >= offset]
        self._poller = poller = object()
        self.changed.notify_all()
        self.changed.wait_for(
            lambda: self.updates or self._poller is not poller or "getUpdates" in self.failures,
            timeout,
        )
        if self._poller is not poller:
            raise ApiError(409, "Conflict: terminated by other getUpdates request")
        return self.updates[:limit]

    def _get_file(self, file_id):
        if len(self.files[file_id]) > FileSizeLimit.FILESIZE_DOWNLOAD:
            raise ApiError(400, "Bad Request: file is too big")
        folder = f"{self.directory}/{self.token}/documents" if self.directory else "documents"
        return telegram.File(file_id, file_id, file_path=f"{folder}/{file_id}").to_dict()

    def _send_message(
        self,
        chat_id,
        text,
        entities=(),
        reply_markup=None,
        link_preview_options=None,
        *,
        disable_notification=False,
    ):
        try:
            check_text(text, entities)
        except ApiError as error:
            self.violations.append(error.args)
            raise
        preview = telegram.LinkPreviewOptions.de_json(link_preview_options or {})
        if not preview.is_disabled or not {entity["type"] for entity in entities} <= STYLES:
            self.violations.append(f"a preview or a hidden link: {text}")
        markup = telegram.InlineKeyboardMarkup.de_json(reply_markup or {"inline_keyboard": []})
        buttons = {key.text: key.callback_data for row in markup.inline_keyboard for key in row}
        for data in buttons.values():
            assert 1 <= len(data.encode()) <= InlineKeyboardButtonLimit.MAX_CALLBACK_DATA
        return self._record(
            chat_id, text=text, entities=entities, buttons=buttons, is_silent=disable_notification
        )

    def _edit_message_text(self, chat_id, message_id, text, link_preview_options, entities=()):
        """Record an edit like a new message, with the ID of the old one in `edits`."""
        check_text(text, entities)
        assert telegram.LinkPreviewOptions.de_json(link_preview_options).is_disabled
        *_, old = (sent for sent in self.sent if sent["message"].message_id == message_id)
        assert old["chat"] == chat_id
        if (old["text"], old["buttons"]) == (text, {}):
            raise ApiError(400, "Bad Request: message is not modified")
        changes = {"text": text, "entities": entities, "buttons": {}, "edits": message_id}
        self.sent.append(old | changes)
        self.changed.notify_all()
        return old["message"].to_dict()

    def _send_document(self, chat_id, document, disable_content_type_detection="false"):
        name, data = document  # fails for a URL
        if not 0 < len(data) <= FileSizeLimit.FILESIZE_UPLOAD:
            raise ApiError(400, "Bad Request: file must be non-empty")
        # Otherwise Telegram may turn the file into an animation, a video or a sticker.
        kind = "document" if disable_content_type_detection == "true" else "detected"
        return self._record(chat_id, text="", name=name, data=data, kind=kind)

    def _send_photo(self, chat_id, photo):
        return self._record(chat_id, text="", name=photo[0], data=b"recompressed", kind="photo")

    def _send_chat_action(self, chat_id, action):
        return bool(chat_id) and action in set(telegram.constants.ChatAction)

    def _set_my_commands(self, commands, scope):
        assert scope == telegram.BotCommandScopeChat(scope["chat_id"]).to_dict()
        for given in commands:
            command = telegram.BotCommand(**given)
            assert re.fullmatch("[a-z0-9_]{1,32}", command.command)
            assert 1 <= len(command.description) <= command.MAX_DESCRIPTION
        self.menus[scope["chat_id"]] = [command["command"] for command in commands]
        return True

    def _delete_my_commands(self, scope):
        assert scope == telegram.BotCommandScopeChat(scope["chat_id"]).to_dict()
        self.menus.pop(scope["chat_id"], None)
        return True

    def _answer_callback_query(self, callback_query_id):
        return bool(callback_query_id)

    def _record(self, chat_id, **content):
        shown = {"text": content["text"]}
        if "data" in content:
            file_id = f"file{len(self.files)}"
            self.files[file_id] = content["data"]
            shown = {"document": telegram.Document(file_id, file_id, content["name"])}
        message = new_message(self, BOT, telegram.Chat(chat_id, "private"), **shown)
        self.sent.append({"chat": chat_id, "message": message, **content})
        self.changed.notify_all()
        return message.to_dict()


def new_message(server, user, chat, *, age_s=0, **content):
    date = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=age_s)
    return telegram.Message(next(server.message_ids), date, chat, from_user=user, **content)


@contextmanager
def fake_telegram(port=0):
    with FakeTelegram(port) as server:
        yield server


class TelegramPhone:
    """One user's private chat with the bot."""

    def __init__(self, server, user_id=4_200, name="Ann"):
        self.server = server
        self.user = telegram.User(user_id, name, is_bot=False)
        self.chat = telegram.Chat(user_id, "private")
        self._read = len(self.received)

    @property
    def received(self):
        return [sent for sent in self.server.sent if sent["chat"] == self.user.id]

    def at_once(self):
        """Return a context manager whose messages arrive together, as after one tap."""
        return self.server.changed

    def scan(self, link):
        self.send(f"/start {link.partition('?start=')[2]}")

    def send(self, text=None, *, chat=None, reply_to=None, **content):
        quoted = reply_to["message"] if reply_to else None
        message = new_message(
            self.server, self.user, chat or self.chat, text=text, reply_to_message=quoted, **content
        )
        self.server.push(message=message)
        return {"message": message}

    def forward(self, text, **content):
        origin = telegram.MessageOriginHiddenUser(datetime.datetime.now(datetime.UTC), "Someone")
        return self.send(text, forward_origin=origin, **content)

    def send_file(self, text, name, data, *, size=None, **content):
        file_id = f"file{len(self.server.files)}"
        self.server.files[file_id] = data
        document = telegram.Document(file_id, file_id, name, file_size=size or len(data))
        return self.send(caption=text, document=document, **content)

    def send_voice(self, data, *, size=None, is_forwarded=False, is_file=False, **content):
        """Send a voice note that claims to last one second, or else an audio file."""
        file_id = f"file{len(self.server.files)}.oga"
        self.server.files[file_id] = data
        name, kind = ("audio", telegram.Audio) if is_file else ("voice", telegram.Voice)
        duration = datetime.timedelta(seconds=1)
        file = kind(file_id, file_id, duration, mime_type="audio/ogg", file_size=size or len(data))
        return (self.forward if is_forwarded else self.send)(None, **{name: file}, **content)

    def send_location(self, latitude, longitude, **content):
        return self.send(location=telegram.Location(longitude, latitude), **content)

    def press(self, sent, label=None, *, data=None):
        data = data or sent["buttons"][label]
        number = str(next(self.server.update_ids))
        press = telegram.CallbackQuery(number, self.user, "1", message=sent["message"], data=data)
        self.server.push(callback_query=press)

    def approve(self, request):
        self.press(request, next(iter(request["buttons"])))

    def see(self, text="", *, file=None):
        """Wait for a new message with `text` or this file, and skip the messages before it."""

        def find():
            for at, sent in list(enumerate(self.received))[self._read :]:
                if text in sent["text"] and file in {None, sent.get("name")}:
                    self._read = at + 1
                    return sent
            return None

        return self.server.wait(find)
