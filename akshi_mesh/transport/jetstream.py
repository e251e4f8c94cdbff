"""Manage the JetStream stream that stores mail, and each node's mailbox (a consumer) on it.

Spec: docs/spec/mail.md.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.circuit import ABSENT, DENIED, FRAME_BYTES_MAX, subject_name
from akshi_mesh.transport.errors import MailRefused
from sandbox.formats.plain_text import replace_unprintable

STREAM: Final = "AKSHI_MAIL"
# nats-server forbids reply subjects under `_R_.`. Without that prefix, a restricted node could get
# the broker's own replies stored under another sender's name, and fill that sender's quota.
MAIL_SUBJECT: Final = "_R_.akshi.mail"
API: Final = "$JS.API"
FLEET_API: Final = "_R_.akshi.js"  # the API on a fleet's broker; not usable as a reply subject
ACKS: Final = "$JS.ACK"  # also not usable as a reply subject
KEPT_S: Final = 7 * 24 * 3600
STREAM_BYTES_MAX: Final = 1 << 30
# 240 MiB down to 960 KiB. Staying just below round sizes leaves space for revocation lists.
SMALL_STREAMS_BYTES: Final = tuple(15 << bits for bits in range(24, 15, -1))
MAILBOXES_MAX: Final = 1_000_000  # nats-server 2.15 defaults to 1,000
# Across accounts, nats-server adds a header of about 120 bytes, which a cluster counts.
POSTED_BYTES_MAX: Final = FRAME_BYTES_MAX - 256
PAIR_MESSAGES_MAX: Final = 512  # four windows of the outbox
ACK_WAIT_S: Final = 10  # then an unacknowledged message is redelivered
NS: Final = 10**9
_ANSWER_BYTES_MAX: Final = 16_384  # the largest, a clustered stream's info, is 2,000
_WHY_CHARS_MAX: Final = 200
NO_STREAM: Final = 10059  # these codes come from nats-server's errors.json
NO_CONSUMER: Final = 10014
TOO_MANY_CONSUMERS: Final = 10026
_NO_ROOM: Final = 10047
_NEEDS_SMALLER: Final = (10113, 10122)  # the account wants a `max_bytes`, or a lower one
_HINTS: Final = {
    TOO_MANY_CONSUMERS: f"raise max_consumers of the broker's account, or of the stream {STREAM}",
    10027: "raise max_streams of the broker's account",
    _NO_ROOM: "give the broker's JetStream more storage: raise max_file",
}
_NOT_ENABLED: Final = (10039, 10076)  # for the account, and for the server
GIVE_SUBJECTS: Final = "allow this login the subjects listed in docs/spec/mail.md"
NO_MAILBOX: Final = (ABSENT, DENIED, NO_STREAM, NO_CONSUMER)


def mail_subject(receiver: bytes, *, sender: bytes) -> str:
    """Return the NATS subject for mail from `sender` to `receiver`."""
    return f"{MAIL_SUBJECT}.{subject_name(receiver)}.{subject_name(sender)}"


def permissions(name: str, *, api: str = API) -> list[str]:
    """Return the NATS subject patterns on which the node `name` needs publish permission.

    They let it send and fetch mail: messages that the broker stores for offline nodes.
    """
    return [
        f"{MAIL_SUBJECT}.*.{name}",
        f"{api}.CONSUMER.INFO.{STREAM}.{name}",
        f"{api}.CONSUMER.MSG.NEXT.{STREAM}.{name}",
        # Both ack subject formats, with explicit token counts. A bare `>` in one would also match
        # other nodes' acks in the other.
        f"{ACKS}.{STREAM}.{name}.*.*.*.*.*",
        f"{ACKS}.*.*.{STREAM}.{name}.*.*.*.*.>",
    ]


async def make_stream(session: BrokerSession, *, replicas: int = 1, api: str = API) -> None:
    """Create the JetStream stream that stores messages for offline nodes, unless it exists.

    Raises MailRefused.
    """
    if await has_stream(session, STREAM, api=api):
        return
    config = {
        "name": STREAM,
        "subjects": [f"{MAIL_SUBJECT}.*.*"],
        "retention": "interest",  # discards mail for nodes without a mailbox
        "storage": "file",
        "num_replicas": replicas,
        "max_age": KEPT_S * NS,
        "max_msg_size": FRAME_BYTES_MAX,
        "max_msgs_per_subject": PAIR_MESSAGES_MAX,
        "discard": "new",
        "discard_new_per_subject": True,
        "max_consumers": MAILBOXES_MAX,
        "max_bytes": STREAM_BYTES_MAX,
    }
    smaller = iter(SMALL_STREAMS_BYTES)
    while True:  # retry with lower limits until the account accepts them
        try:
            await ask(session, f"{api}.STREAM.CREATE.{STREAM}", config)
        except MailRefused as refusal:
            code = refusal.code
            if code == TOO_MANY_CONSUMERS and "max_consumers" in config:
                del config["max_consumers"]  # fall back to the account's limit
            elif code == _NO_ROOM and config["max_bytes"] == STREAM_BYTES_MAX:
                config["max_bytes"] = -1  # fall back to the account's limit
            elif code in (_NO_ROOM, *_NEEDS_SMALLER) and (size := next(smaller, None)):
                config["max_bytes"] = size
            else:
                raise
        else:
            return


async def has_stream(session: BrokerSession, name: str, *, api: str) -> bool:
    """Return True if the broker has this stream. Raises MailRefused."""
    try:
        await ask(session, f"{api}.STREAM.INFO.{name}")
    except MailRefused as refusal:
        if refusal.code != NO_STREAM:
            raise
        return False
    return True


async def make_mailbox(
    session: BrokerSession, node: bytes, *, replicas: int = 1, api: str = API
) -> None:
    """Create the mailbox (a JetStream consumer) from which `node` fetches its stored messages.

    The underlying stream is created too if necessary. Raises MailRefused.
    """
    name = subject_name(node)
    config = {
        "durable_name": name,
        "filter_subject": f"{MAIL_SUBJECT}.{name}.*",
        "ack_policy": "explicit",
        "ack_wait": ACK_WAIT_S * NS,
    }
    await make_stream(session, replicas=replicas, api=api)
    create = f"{api}.CONSUMER.DURABLE.CREATE.{STREAM}.{name}"
    try:
        await ask(session, create, {"stream_name": STREAM, "config": config})
    except MailRefused as refusal:
        if refusal.code != TOO_MANY_CONSUMERS or not await _lift_default_limit(session, api):
            raise
        await ask(session, create, {"stream_name": STREAM, "config": config})


async def _lift_default_limit(session: BrokerSession, api: str) -> bool:
    """Allow MAILBOXES_MAX consumers on the JetStream mail stream, instead of the server default.

    Return False if the operator has set an explicit limit, or the update is refused.
    """
    config = (await ask(session, f"{api}.STREAM.INFO.{STREAM}")).get("config")
    if not isinstance(config, dict) or config.get("max_consumers") != -1:
        return False  # the operator set a limit
    try:
        more = {"max_consumers": MAILBOXES_MAX}
        await ask(session, f"{api}.STREAM.UPDATE.{STREAM}", config | more)
    except MailRefused:
        return False
    return True


async def remove_mailbox(session: BrokerSession, node: bytes, *, api: str = API) -> None:
    """Delete the mailbox of `node` and its mail, if it exists. Raises MailRefused."""
    try:
        await ask(session, f"{api}.CONSUMER.DELETE.{STREAM}.{subject_name(node)}")
    except MailRefused as refusal:
        if refusal.code not in (NO_STREAM, NO_CONSUMER):
            raise


async def ask(
    session: BrokerSession,
    subject: str,
    body: Mapping[str, Any] | bytes = b"",
    *,
    bytes_max: int = _ANSWER_BYTES_MAX,
) -> dict[str, Any]:
    """Send a request to JetStream, and return its answer. Raises MailRefused."""
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    answer = await session.request(subject, data)
    if answer.status == ABSENT and subject.startswith(FLEET_API):
        hint = (
            "at a site, check that its server can reach the fleet's broker; otherwise see that "
            "broker's log"
        )
        raise MailRefused("the broker cannot reach the fleet's mail stream", hint=hint, code=ABSENT)
    if answer.status == ABSENT:
        raise _no_jetstream()
    if answer.status == DENIED:
        raise MailRefused(
            f"the broker denied the request: this login may not use {subject}",
            hint=GIVE_SUBJECTS,
            code=DENIED,
        )
    if answer.status:
        raise MailRefused(
            "the broker's JetStream did not respond", hint="see the log of nats-server"
        )
    return read_answer(answer.data, bytes_max=bytes_max)


def read_answer(data: bytes, *, bytes_max: int = _ANSWER_BYTES_MAX) -> dict[str, Any]:
    """Parse a JetStream response. Raises MailRefused if it is an error or is malformed."""
    try:
        answer = json.loads(data) if len(data) <= bytes_max else None
    except ValueError, RecursionError:
        answer = None
    if not isinstance(answer, dict) or not isinstance(error := answer.get("error", {}), dict):
        raise MailRefused("JetStream sent a malformed response")
    if error.get("err_code") in _NOT_ENABLED:
        raise _no_jetstream()
    if error:
        words = str(error.get("description"))[:_WHY_CHARS_MAX]
        why = replace_unprintable(words, "")
        code = error.get("err_code")
        code = code if isinstance(code, int) else 0
        hint = _HINTS.get(code, "see the log of nats-server")
        raise MailRefused(f"JetStream says: {why}", hint=hint, code=code)
    return answer


def lacks_leader(info: Mapping[str, Any]) -> bool:
    """Return whether JetStream's consumer `info` shows that its replicas have no leader yet."""
    cluster = info.get("cluster")
    return isinstance(cluster, dict) and "replicas" in cluster and not cluster.get("leader")


def _no_jetstream() -> MailRefused:
    hint = "start it with: nats-server -js; for a leaf node, see docs/reference/connections.md"
    return MailRefused("the broker has no JetStream", hint=hint, code=ABSENT)
