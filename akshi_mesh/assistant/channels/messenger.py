"""The interface that each messenger implements, and the values that cross it."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from importlib import import_module
from typing import Any, NamedTuple, Protocol, Self, cast

from akshi_mesh.assistant.channels.store import ChannelRow
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import Unreachable


class MessengerFailed(Unreachable):
    """A request to the messenger failed, and may succeed later.

    Attributes:
        retry_s: how long the messenger asked us to wait.
        needs_owner: whether the failure lasts until the owner acts.
    """

    def __init__(
        self, why: str, *, hint: str = "", retry_s: float = 0.0, needs_owner: bool = False
    ) -> None:
        super().__init__(why, hint=hint)
        self.retry_s = retry_s
        self.needs_owner = needs_owner


class ContentRejected(MessengerFailed):
    """The messenger rejected this message or file, so a retry is pointless."""


class SessionLost(MessengerFailed):
    """The messenger must be closed and opened again."""


class MessengerLimits(NamedTuple):
    """What a messenger can carry.

    Attributes:
        text_units: the length of a message, in UTF-16 code units.
        lines: the displayed lines of a message.
        retention_ms: how long the messenger keeps messages for an offline bot; None if unknown.
    """

    text_units: int
    lines: int
    has_styles: bool
    has_buttons: bool
    download_bytes: int
    upload_bytes: int
    retention_ms: int | None


class IncomingFile(NamedTuple):
    """A file that `Messenger.download` can fetch. `size_bytes` is 0 if it is unknown."""

    id: str
    name: str
    media_type: str
    size_bytes: int


class ChatReference(NamedTuple):
    """An earlier message that the owner points at.

    Attributes:
        text: the message, as the agent gets it.
        origin: where its label comes from (docs/spec/labels.md), or empty if that is unknown.
    """

    text: str
    origin: str
    files: tuple[IncomingFile, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatEvent:
    """A message or a button press from the paired user.

    Attributes:
        key: unique within the chat.
        message_id: grows with each message in the chat, in either direction.
        is_forwarded: someone other than the user wrote `text`.
        author: that person's name, if the messenger reports it.
        quoted: the message that this one replies to. Its `text` may be a selected passage.
        references: what the user points at. This is set when the message is routed.
        location: a shared place, as text.
        is_typed: false if `text` may include a quote, or something that the user did not see.
        hidden_links: the URLs behind the labels in `text`, one per line.
        is_voice: the only file is a voice note. `unsupported` applies unless it is transcribed.
        transcript: what is said in the only file, which replaces a voice note for the agent.
        is_unheard: the only file is audio that could not be transcribed.
        album: shared by the messages that were sent as one album.
        button: the data of the pressed button. The sender can forge it.
        unsupported: a problem instead of a message for the agent, as a sentence for the owner.
    """

    key: str
    message_id: int
    at_ms: int = 0
    text: str = ""
    files: tuple[IncomingFile, ...] = ()
    reply_to: int | None = None
    is_forwarded: bool = False
    author: str = ""
    quoted: ChatEvent | None = None
    references: tuple[ChatReference, ...] = ()
    location: str = ""
    is_typed: bool = True
    hidden_links: str = ""
    is_voice: bool = False
    transcript: str = ""
    is_unheard: bool = False
    album: str = ""
    button: str = ""
    unsupported: str = ""

    @classmethod
    def from_json(cls, values: dict[str, Any]) -> Self:
        event = cls(**values)
        return replace(
            event,
            files=_files_from_json(values["files"]),
            quoted=cls.from_json(values["quoted"]) if event.quoted else None,
            references=tuple(
                ChatReference(text, origin, _files_from_json(files))
                for text, origin, files in event.references
            ),
        )

    @property
    def is_own_voice(self) -> bool:
        return self.is_voice and not self.is_forwarded

    def merged_with(self, later: ChatEvent) -> Self:
        """Return one event with the content of both, which is no more trusted than either."""
        return replace(
            self,
            text=join_lines(self.text, later.text),
            files=self.files + later.files,
            is_forwarded=self.is_forwarded or later.is_forwarded,
            is_typed=self.is_typed and later.is_typed,
            hidden_links=join_lines(self.hidden_links, later.hidden_links),
        )


def _files_from_json(files: Iterable[Any]) -> tuple[IncomingFile, ...]:
    return tuple(IncomingFile(*file) for file in files)


class TextEntity(NamedTuple):
    """A styled range of a message, in UTF-16 code units."""

    style: str  # bold, italic, strikethrough, code, pre or expandable_blockquote
    offset: int
    length: int


class ChatText(NamedTuple):
    """The text of one message."""

    text: str
    entities: tuple[TextEntity, ...] = ()


class ChatUser(NamedTuple):
    id: str
    name: str


class Messenger(Protocol):
    """An open connection to a messenger. All methods may raise `MessengerFailed`.

    `user` is the ID of a user, and also selects that user's private chat.
    """

    async def invite(self) -> str:
        """Create a pairing code, and return a link that contains it."""

    async def wait_invited(self) -> ChatUser:
        """Wait for the first user who presents the pairing code, and void the code."""

    async def receive(self, user: str, cursor: str) -> tuple[list[ChatEvent], str]:
        """Wait a while for events from `user` after `cursor`, and return them with a new cursor.

        This confirms everything before `cursor`, which the messenger may then delete.
        """

    async def download(self, file: IncomingFile) -> bytes: ...

    async def send_text(
        self, user: str, text: ChatText, buttons: dict[str, str], *, is_silent: bool = False
    ) -> int:
        """Send a message with buttons, given as label and data. Return the message's ID.

        With `is_silent`, the message makes no sound, if the messenger lets a sender choose that.
        """

    async def edit_text(self, user: str, message_id: int, text: ChatText) -> None:
        """Replace a sent text, and remove its buttons. Raises ContentRejected if it cannot."""

    async def send_file(self, user: str, name: str, data: bytes) -> int: ...

    async def set_menu(self, user: str, commands: dict[str, str]) -> None:
        """Offer commands, given as name and description, if the messenger has a menu for them."""

    async def show_working(self, user: str, message_id: int) -> None:
        """Show that a message is being worked on. This is repeated every few seconds."""


class MessengerKind(NamedTuple):
    """How to set up a messenger and connect to it. Its module defines this as `KIND`.

    Attributes:
        set_up: checks and stores a credential, and returns the row with `account` and `address`.
        credential: what `channels add` asks for.
        who_reads: the subject of its warning "… can read the chat".
        api_url: the default of `--api-url`. A messenger that stores `row.secret` must have one.
    """

    limits: MessengerLimits
    set_up: Callable[[NodeContext, ChannelRow, str], Awaitable[ChannelRow]]
    connect: Callable[[NodeContext, ChannelRow], AbstractAsyncContextManager[Messenger]]
    credential: str
    how_to_get: str
    who_reads: str
    api_url: str = ""


def get_kind(messenger: str) -> MessengerKind:
    return cast("MessengerKind", import_module(f"{__package__}.{messenger}").KIND)


def valid_text(value: object) -> str:
    """Return a string from a messenger's JSON, with lone surrogates replaced."""
    return value.encode(errors="replace").decode() if isinstance(value, str) else ""


def join_lines(*texts: str) -> str:
    """Join the texts that are not empty with line breaks."""
    return "\n".join(filter(None, texts))


def coordinates(place: dict[str, Any]) -> str:
    """Return the text for a place in a messenger's JSON."""
    return f"latitude {float(place['latitude']):.6f}, longitude {float(place['longitude']):.6f}"


def rejection_notice(file_name: str, why: str) -> str:
    """Return the notice that replaces a file, or a text if `file_name` is empty."""
    what = f"The file {file_name}" if file_name else "A message"
    return f"{what} could not be sent: {why}. You can find it in the dashboard."


def unsupported(what: str) -> str:
    """Return the reply to a kind of message that agents cannot receive."""
    return f"{what} cannot be passed to the agent. Send text, a photo or a file."
