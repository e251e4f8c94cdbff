"""Prepare the channels in a backup's database for the restored node.

The original node may have handled whatever was queued at the backup, so the queues are dropped.
Only posts are sent again, because a repeated reminder does less harm than a lost reminder.
"""

import secrets
from typing import Final

from akshi_mesh.assistant.channels.messenger import get_kind
from akshi_mesh.assistant.channels.rendering import TextSpan, node_messages
from akshi_mesh.assistant.channels.service import pairing_command
from akshi_mesh.assistant.channels.store import ChannelRow, ChannelStore, all_channels
from akshi_mesh.presentation.human import plural
from akshi_mesh.process.home import Home
from akshi_mesh.process.machine_clock import wall_ms
from sync.storage.database import Database

_NOTICE: Final = (
    "This node was restored from a backup. It does not know what happened after the backup, and "
    "earlier approval requests are closed. If you still wait for an answer, ask again."
)


def restore_chats(database: Database, home: Home, keeps_chats: bool) -> list[str]:
    """Unpair every chat, unless `keeps_chats` is set. Return notes for the owner.

    `keeps_chats` means that the owner still has the paired phones. A Delta Chat channel is unpaired
    even then if the backup lacks its account.
    """
    notes = []
    for row in all_channels(database):
        store = ChannelStore(database, row.name)
        unsent = store.count_unsent()
        dropped = f", and dropped {plural(unsent, 'unsent message')}" if unsent else ""
        is_kept = keeps_chats and _has_account(home, row)
        with database.transaction():
            store.update(post_number=store.last_delivered_post())
            store.clear()
            if row.owner and is_kept:
                _keep_paired(store)
                notes.append(f"kept the channel {row.name} paired{dropped}")
            elif row.owner:
                store.update(owner="", owner_name="")
                why = ", whose account is not in the backup" if keeps_chats else ""
                notes.append(
                    f"unpaired the channel {row.name}{why}{dropped}; to pair it again, start the "
                    f"node and run: {pairing_command(row, row.agent)}"
                )
    return notes


def _has_account(home: Home, row: ChannelRow) -> bool:
    account = (home.channels_path / row.name).glob("accounts/*/dc.db")
    return row.messenger != "deltachat" or any(account)  # other messengers store no account


def _keep_paired(store: ChannelStore) -> None:
    """Prepare a channel that stays paired, and tell its chat about the restore."""
    messenger = store.row.messenger
    if messenger == "deltachat":
        # Delta Chat fetches the mail again that the original node has answered. It also reuses that
        # node's message numbers. A task's message ID includes `account`, so a new value keeps a new
        # task from looking like a retry of an old one.
        store.skip_events_before(wall_ms() // 1_000 * 1_000)  # mail has whole seconds
        store.update(account=secrets.token_hex(8))
    (message,) = node_messages([TextSpan(_NOTICE)], get_kind(messenger).limits)
    store.enqueue("restored", message._asdict())
