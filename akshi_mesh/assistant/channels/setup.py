"""Add a channel, and make the user who opens its pairing link the owner of its chat."""

import re
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.assistant.channels.channel import KINDS, ChatPairing
from akshi_mesh.assistant.channels.chat_commands import help_for
from akshi_mesh.assistant.channels.messenger import MessengerFailed
from akshi_mesh.assistant.channels.store import ChannelRow, ChannelStore, all_channels
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.channels.operations import PAIRING_S, MessengerName, PairingLink
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.process.machine_clock import wall_ms
from identity.errors import AkshiError
from sandbox.audit import AuditEvent
from sandbox.errors import first_of

if TYPE_CHECKING:
    from akshi_mesh.assistant.channels.manager import ChannelManager
    from akshi_mesh.assistant.channels.service import ChannelService

_NAME: Final = re.compile(r"[a-z0-9][a-z0-9_-]{0,31}")


@dataclass(eq=False, repr=False)
class ChannelSetup:
    """The steps of `channels add`."""

    node: NodeContext
    service: ChannelService
    manager: ChannelManager
    _adding: trio.Lock = field(default_factory=trio.Lock)
    _restorable: ChannelRow | None = None  # the row that the current `add` puts back if it fails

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
    ) -> PairingLink:
        """Store a channel without an owner, and start pairing.

        An unpaired channel of the same name is erased first, and a failure leaves the name free.
        The exception is a channel that a restore has unpaired. It keeps its post position after a
        failed `add`, so that the next attempt still delivers the posts that its chat has missed.

        Raises:
            BadRequest: An argument is invalid, the name is taken, the messenger refused, or the
                channel was removed while it was connecting.
            NotFound: There is no such agent.
        """
        name = name or messenger
        if not _NAME.fullmatch(name):
            raise BadRequest("a channel's name has up to 32 lowercase letters, digits, - and _")
        kind = KINDS[messenger]
        if api_url is not None and not kind.api_url:
            raise BadRequest(f"--api-url does not apply to {messenger}")
        target = self._find_agent(agent)
        if is_conversational is None:
            is_conversational = await self._is_assistant(target)
        row = ChannelRow(name, messenger, target, is_trusted, is_conversational=is_conversational)
        row = replace(row, api_url=api_url or kind.api_url)
        try:
            async with self._adding:
                pairing = await self._replace_channel(row, credential.strip())
        except Exception as failure:
            if isinstance(cause := first_of(failure), MessengerFailed):
                raise BadRequest(str(cause), hint=cause.hint) from None
            raise
        return PairingLink(name, pairing.link, PAIRING_S)

    async def _is_assistant(self, target: str) -> bool:
        """Return whether `target` is a built-in assistant, and False if its node does not say."""
        try:
            return await self.node.call(chat.is_assistant, target)
        except OperatorError, AkshiError:  # `doctor` names the remedy once the node answers
            return False

    async def _replace_channel(self, new: ChannelRow, credential: str) -> ChatPairing:
        """Start pairing `new` in place of any unpaired channel of its name, or roll back."""
        old = next((row for row in all_channels(self.node.database) if row.name == new.name), None)
        if old and old.owner:
            hint = f"choose another --name, or run: akshi-node channels remove {new.name}"
            raise BadRequest(f"the channel {new.name} already exists", hint=hint)
        self._restorable = None
        if old and old.awaits_new_pairing:
            self._restorable = old
            # The new channel delivers the posts that the old one still owes the chat.
            new = replace(new, post_number=old.post_number, polled_ms=old.polled_ms)
        pairing = ChatPairing()
        try:
            # Even without an old row, a crash during `add` may have left a token or an account.
            await self._erase_shielded(old or new)
            with_account = await KINDS[new.messenger].set_up(self.node, new, credential)
            ChannelStore(self.node.database, new.name).save(with_account)
            self.manager.start(with_account, pairing)
            await pairing.has_link.wait()
            pairing.check()
        except BaseException:
            try:
                await self._erase_shielded(new)
            finally:
                if self._restorable is not None:
                    ChannelStore(self.node.database, new.name).save(self._restorable)
            raise
        return pairing

    def notice_removal(self, name: str) -> None:
        """Keep a failing `add` from putting back a channel that the user is removing.

        A removal does not take the lock, because cutting off a lost phone must not wait for `add`.
        """
        if self._restorable is not None and self._restorable.name == name:
            self._restorable = None

    async def _erase_shielded(self, row: ChannelRow) -> None:
        """Erase a channel even if cancelled, so that its token does not outlive its row."""
        with trio.CancelScope(shield=True):
            await self.service.erase(row)

    def _find_agent(self, agent: str) -> str:
        """Return the address "DID/NAME" of an agent, which is local unless it names a device."""
        found = self.node.find_agent(agent if "/" in agent else f"self/{agent}") or ""
        did, _, name = found.partition("/")
        is_missing = did == str(self.node.did) and name not in self.node.agents
        if is_missing or not did.startswith("did:"):
            why = f"found no agent {agent[:100]!r}; for one on another device, write DEVICE/AGENT"
            raise NotFound(why, hint="to list the agents: akshi-node chat")
        return found

    def pairing_of(self, name: str) -> ChatPairing:
        """Return a channel's pairing in progress. Raises NotFound."""
        channel = self.manager.running.get(name)
        if channel is None or channel.pairing is None:
            hint = "akshi-node channels list"
            raise NotFound(f"the channel {name[:32]!r} is not being paired", hint=hint)
        return channel.pairing

    def confirm(self, name: str, user: str) -> None:
        """Make `user`, who must have opened the pairing link, the owner of the channel's chat."""
        pairing = self.pairing_of(name)
        pairing.check()
        candidate = pairing.candidate
        if candidate is None or candidate.user != user:
            raise BadRequest("that user has not opened the pairing link")
        store = ChannelStore(self.node.database, name)
        channel = self.manager.running[name]
        agent = self.service.shown_agent(store.row)
        trust = "trusted" if store.row.is_trusted else "untrusted"
        with self.node.database.transaction(fsync=True):
            detail = f"{store.row.messenger} user {user}, {trust}, for {agent}"
            self.node.audit.note(
                AuditEvent.TRUST, subject=name, code="channel-paired", detail=detail
            )
            if not store.row.awaits_new_pairing:
                store.update(post_number=self.node.posts.last_number())
            store.update(owner=user, owner_name=candidate.name, polled_ms=wall_ms())
            channel.outbox.say(
                "paired", f"This chat is connected to {agent}.\n{help_for(store.row)}"
            )
        channel.pairing = None
        pairing.is_confirmed.set()
        self.node.notify.sinks_changed()
