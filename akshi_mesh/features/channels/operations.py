"""Operations to connect, list and remove messenger channels."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal, Protocol, get_args

from akshi_mesh.api.operation import Operations

CONNECT_S: Final = 120.0  # covers creating a Delta Chat account on a slow server
PAIRING_S: Final = 600  # enough to find the phone and install the app

# The table of messengers. Each is a module of this package that defines a `MessengerKind`.
MessengerName = Literal["telegram", "deltachat"]
MESSENGERS: Final[tuple[MessengerName, ...]] = get_args(MessengerName)


@dataclass(frozen=True, slots=True)
class ChannelInfo:
    """A connection between a chat in a messenger and an agent.

    Attributes:
        address: the bot's user name or email address.
        owner: the name of the paired user, or empty.
        is_trusted: whether the chat may answer approval requests, and its text counts as typed.
        state: `stopped` if the node is not running.
        why: the reason for the state `failing` or `unpaired`.
        unsent: the number of messages in the outbox.
        is_conversational: whether the channel orders and merges messages, and answers commands
            such as /status itself.
    """

    name: str
    messenger: MessengerName
    agent: str
    address: str
    owner: str
    is_trusted: bool
    state: Literal["ready", "failing", "unpaired", "stopped"]
    why: str
    hint: str
    unsent: int
    is_conversational: bool = False


@dataclass(frozen=True, slots=True)
class PairingLink:
    """A single-use link that pairs a chat with the channel `name`, valid for `seconds`."""

    name: str
    link: str
    seconds: int


@dataclass(frozen=True, slots=True)
class PairingCandidate:
    """The user who opened a pairing link, and the `number` that their chat now shows."""

    user: str
    name: str
    number: str


class Channels(Protocol):
    """The service behind these operations, which `assistant/channels/service.py` implements."""

    async def add(
        self,
        messenger: MessengerName,
        credential: str,
        *,
        agent: str,
        name: str | None,
        api_url: str | None,
        is_trusted: bool,
        is_conversational: bool | None,
    ) -> PairingLink: ...

    async def candidate(self, name: str) -> PairingCandidate | None: ...

    async def confirm(self, name: str, user: str) -> ChannelInfo: ...

    def listed(self) -> list[ChannelInfo]: ...

    def set_conversational(self, name: str, *, is_on: bool) -> ChannelInfo: ...

    async def remove(self, name: str) -> None: ...


operations = Operations("channels")


@operations.changes(timeout_s=CONNECT_S)
async def add(
    channels: Channels,
    messenger: MessengerName,
    credential: str,
    *,
    agent: str,
    name: str | None = None,
    api_url: str | None = None,
    is_trusted: bool = False,
    is_conversational: bool | None = None,
) -> PairingLink:
    """Connect to a messenger, and start pairing. Continue with `candidate` and `confirm`.

    `credential` is a Telegram bot token. For Delta Chat, it is the domain of a chatmail relay, or a
    `dcaccount:` or `dclogin:` link. `api_url` is a self-hosted Telegram Bot API server. By
    default, only the channel of a built-in assistant is conversational.
    """
    return await channels.add(
        messenger,
        credential,
        agent=agent,
        name=name,
        api_url=api_url,
        is_trusted=is_trusted,
        is_conversational=is_conversational,
    )


@operations.reads()
async def candidate(channels: Channels, name: str) -> PairingCandidate | None:
    """Return the user who opened the pairing link, or None if nobody does within a few seconds."""
    return await channels.candidate(name)


@operations.changes()
async def confirm(channels: Channels, name: str, *, user: str) -> ChannelInfo:
    """Accept the `user` that `candidate` returned as the owner of the chat."""
    return await channels.confirm(name, user)


@operations.reads(offline=True)
async def list_(channels: Channels) -> list[ChannelInfo]:
    """List the connected messengers, and any problems with them.

    Example: akshi-node channels list
    """
    return channels.listed()


@operations.changes(offline=True)
async def set_(channels: Channels, name: str, *, is_conversational: bool) -> ChannelInfo:
    """Change whether a channel is conversational. Its chat stays paired."""
    return channels.set_conversational(name, is_on=is_conversational)


@operations.changes(offline=True, urgent=True, erases=True)
async def remove(channels: Channels, name: Annotated[str, "Name of the channel."]) -> None:
    """Disconnect a messenger, and delete its token or account.

    Its unfinished tasks keep running, and its conversations remain in the dashboard.

    Example: akshi-node channels remove telegram
    """
    await channels.remove(name)
