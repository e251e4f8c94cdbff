"""Look into a stopped node's mailbox at the broker, without consuming the mail."""

import asyncio
import base64
import contextlib
import re
from pathlib import Path

import nats
from nats.js.errors import NotFoundError

from akshi_mesh.transport.circuit import subject_name
from akshi_mesh.transport.mail_message import MailCipher
from identity.envelope import NETWORK
from identity.files import load_node_key

TASK_KEY = re.compile(rb"((?:clerk|analyst|input)[a-z0-9]{1,30}) ")


def unread_tasks(broker_address: str, home: Path) -> set[str]:
    """Return the keys of the tasks that the unread mail contains."""
    key = load_node_key(home)
    cipher = MailCipher(key, network=NETWORK)
    prefix = f"_R_.akshi.mail.{subject_name(key.public_key)}."
    keys = set()
    for message in asyncio.run(_stored_messages(broker_address, prefix)):
        sender = base64.b32decode(message.subject.rpartition(".")[2] + "====")
        for envelope in cipher.decrypt(message.data, sender=sender).envelopes:
            keys.update(found.decode() for found in TASK_KEY.findall(envelope))
    return keys


async def _stored_messages(broker_address: str, prefix: str) -> list[nats.js.api.RawStreamMsg]:
    messages = []
    async with await nats.connect(f"nats://{broker_address}", connect_timeout=60) as connection:
        streams = connection.jsm(timeout=60)
        state = (await streams.stream_info("AKSHI_MAIL")).state
        for number in range(max(state.first_seq, 1), state.last_seq + 1):
            with contextlib.suppress(NotFoundError):  # It has been read.
                messages.append(await streams.get_msg("AKSHI_MAIL", number))
    return [message for message in messages if message.subject.startswith(prefix)]
