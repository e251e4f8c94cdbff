"""The stream that holds all letters at a broker, and the mailbox of one node in it.

JetStream is asked with JSON requests. Spec: docs/spec/mail.md.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from akshi_mesh.transport.broker_session import BrokerSession
from akshi_mesh.transport.circuit import ABSENT, DENIED, FRAME_BYTES_MAX, subject_name
from akshi_mesh.transport.errors import MailRefused
from sandbox.formats.plain_text import replace_unprintable

STREAM: Final = "AKSHI_MAIL"
# nats-server lets no client name a subject below `_R_.` for a reply. Otherwise a confined node
# could have the broker's own answers stored under another sender's name, and fill that one's room.
LETTERS: Final = "_R_.akshi.mail"
API: Final = "$JS.API"
FLEET_API: Final = "_R_.akshi.js"  # the same requests at a fleet's broker, where no reply names one
ACKS: Final = "$JS.ACK"  # no client may name these for a reply either
KEPT_S: Final = 7 * 24 * 3600
STREAM_BYTES_MAX: Final = 1 << 30
# 240 MiB to 960 KiB: an account of a round size keeps room for the revocations of a fleet.
SMALL_STREAMS_BYTES: Final = tuple(15 << bits for bits in range(24, 15, -1))
MAILBOXES_MAX: Final = 1_000_000  # without a number, nats-server 2.15 allows 1,000
# Between two accounts, nats-server adds a header of some 120 bytes, which a cluster counts.
POSTED_BYTES_MAX: Final = FRAME_BYTES_MAX - 256
PAIR_LETTERS_MAX: Final = 512  # four windows of the outbox
ACK_WAIT_S: Final = 10  # after which a letter that a node has fetched comes again
NS: Final = 10**9
_ANSWER_BYTES_MAX: Final = 16_384  # the longest, about a stream in a cluster, has 2,000
_WHY_CHARS_MAX: Final = 200
NO_STREAM: Final = 10059  # the codes are those of nats-server's errors.json
NO_CONSUMER: Final = 10014
TOO_MANY_CONSUMERS: Final = 10026
_NO_ROOM: Final = 10047
_NEEDS_SMALLER: Final = (10113, 10122)  # the account wants a `max_bytes`, or a lower one
_HINTS: Final = {
    TOO_MANY_CONSUMERS: f"raise max_consumers of the broker's account, or of the stream {STREAM}",
    10027: "raise max_streams of the broker's account",
    _NO_ROOM: "give the broker's JetStream more room: max_file",
}
_NOT_ENABLED: Final = (10039, 10076)  # for the account, and for the server
GIVE_SUBJECTS: Final = "give this login the subjects of docs/spec/mail.md"
NO_MAILBOX: Final = (ABSENT, DENIED, NO_STREAM, NO_CONSUMER)


def letter_subject(receiver: bytes, *, sender: bytes) -> str:
    """Return the subject of the letters from one node to another."""
    return f"{LETTERS}.{subject_name(receiver)}.{subject_name(sender)}"


def permissions(name: str, *, api: str = API) -> list[str]:
    """Return the subjects to which the node `name` must be allowed to publish, for mail."""
    return [
        f"{LETTERS}.*.{name}",
        f"{api}.CONSUMER.INFO.{STREAM}.{name}",
        f"{api}.CONSUMER.MSG.NEXT.{STREAM}.{name}",
        # Both forms, each with its number of parts: with `>`, one would match the other of anybody.
        f"{ACKS}.{STREAM}.{name}.*.*.*.*.*",
        f"{ACKS}.*.*.{STREAM}.{name}.*.*.*.*.>",
    ]


async def make_stream(session: BrokerSession, *, replicas: int = 1, api: str = API) -> None:
    """Make the stream, unless it exists; its owner may have changed it. Raises MailRefused."""
    if await has_stream(session, STREAM, api=api):
        return
    config = {
        "name": STREAM,
        "subjects": [f"{LETTERS}.*.*"],
        "retention": "interest",  # letters to a name without a mailbox take no room
        "storage": "file",
        "num_replicas": replicas,
        "max_age": KEPT_S * NS,
        "max_msg_size": FRAME_BYTES_MAX,
        "max_msgs_per_subject": PAIR_LETTERS_MAX,
        "discard": "new",
        "discard_new_per_subject": True,
        "max_consumers": MAILBOXES_MAX,
        "max_bytes": STREAM_BYTES_MAX,
    }
    smaller = iter(SMALL_STREAMS_BYTES)
    while True:  # each turn asks for less
        try:
            await ask(session, f"{api}.STREAM.CREATE.{STREAM}", config)
        except MailRefused as refusal:
            code = refusal.code
            if code == TOO_MANY_CONSUMERS and "max_consumers" in config:
                del config["max_consumers"]  # the account's own limit holds
            elif code == _NO_ROOM and config["max_bytes"] == STREAM_BYTES_MAX:
                config["max_bytes"] = -1  # likewise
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
    """Make the mailbox of `node`, and the stream if there is none. Raises MailRefused."""
    name = subject_name(node)
    config = {
        "durable_name": name,
        "filter_subject": f"{LETTERS}.{name}.*",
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
    """Give a stream without a limit of mailboxes its number; return True if that has worked."""
    config = (await ask(session, f"{api}.STREAM.INFO.{STREAM}")).get("config")
    if not isinstance(config, dict) or config.get("max_consumers") != -1:
        return False  # its owner has chosen one
    try:
        more = {"max_consumers": MAILBOXES_MAX}
        await ask(session, f"{api}.STREAM.UPDATE.{STREAM}", config | more)
    except MailRefused:
        return False
    return True


async def remove_mailbox(session: BrokerSession, node: bytes, *, api: str = API) -> None:
    """Remove the mailbox of `node` with its letters, if there is one. Raises MailRefused."""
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
        hint = "at a site, see that its server reaches the fleet's broker; else see that one's log"
        raise MailRefused("the fleet's mail is out of its reach", hint=hint, code=ABSENT)
    if answer.status == ABSENT:
        raise _no_jetstream()
    if answer.status == DENIED:
        raise MailRefused(f"this login may not use {subject}", hint=GIVE_SUBJECTS, code=DENIED)
    if answer.status:
        raise MailRefused("its JetStream does not answer", hint="see the log of nats-server")
    return read_answer(answer.data, bytes_max=bytes_max)


def read_answer(data: bytes, *, bytes_max: int = _ANSWER_BYTES_MAX) -> dict[str, Any]:
    """Return an answer of JetStream. Raises MailRefused if it is an error, or no answer."""
    try:
        answer = json.loads(data) if len(data) <= bytes_max else None
    except (ValueError, RecursionError):
        answer = None
    if not isinstance(answer, dict) or not isinstance(error := answer.get("error", {}), dict):
        raise MailRefused("its JetStream gives a malformed answer")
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
    """Return True if `info` is about a mailbox whose replicas have not chosen a leader yet."""
    cluster = info.get("cluster")
    return isinstance(cluster, dict) and "replicas" in cluster and not cluster.get("leader")


def _no_jetstream() -> MailRefused:
    hint = "start it with: nats-server -js; for a leaf node, see docs/howto/anywhere.md"
    return MailRefused("it has no JetStream", hint=hint, code=ABSENT)
