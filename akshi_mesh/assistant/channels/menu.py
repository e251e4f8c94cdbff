"""Show the messenger's command menu while a channel is conversational, and remove it otherwise."""

from dataclasses import dataclass, field
from typing import Final

import structlog
import trio

from akshi_mesh.assistant.channels.chat_commands import MENU
from akshi_mesh.assistant.channels.messenger import Messenger, MessengerFailed
from akshi_mesh.assistant.channels.store import ChannelStore
from sandbox.pacing.signal import Signal

RETRY_S: Final = 600.0  # the commands work without a menu, so this is not urgent
log = structlog.get_logger()


@dataclass(eq=False, repr=False)
class CommandMenu:
    """The command menu of one chat. Notify `changed` when `is_conversational` changes."""

    store: ChannelStore
    changed: Signal = field(default_factory=Signal)

    async def update(self, messenger: Messenger) -> None:
        """Set or remove the menu, then wait until the setting changes or a retry is due."""
        changed = self.changed.watch()
        row = self.store.row
        try:
            if row.is_conversational:
                # Record this first, because the request may succeed even if its response is lost.
                self.store.update(has_menu=True)
                await messenger.set_menu(row.owner, MENU)
            elif row.has_menu:
                await messenger.set_menu(row.owner, {})
                self.store.update(has_menu=False)
        except MessengerFailed as failure:
            log.warning("channel.no_menu", channel=row.name, why=str(failure))
            with trio.move_on_after(max(RETRY_S, failure.retry_s)):
                await changed.wait()
        else:
            await changed.wait()
