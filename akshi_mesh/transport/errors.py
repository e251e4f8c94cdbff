"""Errors of the package `akshi_mesh.transport`.

Choose a class by what the catcher must do:

    MalformedAddress                 an argument is wrong                   -> fix the caller
    AkshiError itself                such as an address in use              -> tell the operator
    DialFailed and subclasses        an attempt to reach a peer has failed  -> dial again later
    HandshakeFailed and subclasses   the other end is not authenticated     -> close silently
    MalformedRecord                  the peer broke the protocol            -> end the link
    LinkLost                         the link has ended                     -> dial again
    BrokerLost                       there is no connection to a broker     -> connect again
    MailRefused                      a broker does not keep or give mail    -> ask again later

No message of these errors contains a key, a secret or the body of a message.
"""

from typing import Final

from identity.errors import AkshiError
from sandbox.formats.hints import RunOn

# The reason given, also to the peer, when an unexpected exception ends a dial or link.
BUG: Final = "internal error; see `link.bug` in the log"
ELSEWHERE: Final = "from another network: akshi-node invite --anywhere"
# Without this permission, macOS 15 fails connections to private addresses with EHOSTUNREACH.
LOCAL_NETWORK_PERMISSION = (
    "check that the app that starts the node is allowed under"
    " System Settings > Privacy & Security > Local Network"
)


class AddressMissing(AkshiError):
    """The listen address is not assigned to this machine, or its hostname does not resolve yet."""


class MalformedAddress(AkshiError, ValueError):
    """The text is not an address of a node.

    Raised when an address is parsed, before any connection is tried.
    """

    def __init__(self, text: str, *, why: str) -> None:
        super().__init__(f"address {text!r}: {why}")
        self.text = text


class DialFailed(AkshiError):
    """An attempt to reach a peer has failed.

    Attributes:
        pause_s: the minimum pause before the next attempt.
        topic: the kind of failure, by default its message. Consecutive failures with the same topic
            are logged only once.
        address: the address that was dialed, or empty if the attempt was not direct.
        is_refusal: whether the peer seems not to trust this node, or its HELLO was refused.
    """

    is_refusal = False

    def __init__(
        self, why: str, *, hint: str | None = None, pause_s: float = 0.0, topic: str = ""
    ) -> None:
        super().__init__(why, hint=hint)
        self.pause_s = pause_s
        self.topic = topic or why
        self.address = ""


class NotReached(DialFailed):
    """The peer was never authenticated, so something else may be listening at its address.

    The dialer catches this and tries a relay.
    """


class NoAddressAnswers(NotReached):
    """The peer did not accept the connection at any address tried, or did not respond in time.

    The dialer moves on to the next address, and reports this error only if no attempt failed with a
    more informative one.
    """


class HostUnreachable(NoAddressAnswers):
    """The peer's machine did not respond. It may be off, on another network or at a new address.

    `is_private` is true if the address that was tried is not reachable from the Internet.
    """

    def __init__(self, why: str, *, hint: str, is_private: bool) -> None:
        super().__init__(why, hint=hint)
        self.is_private = is_private


class PortClosed(NoAddressAnswers):
    """A machine at the peer's address is on, but nothing listens on the port."""


class Unanswered(NotReached):
    """The peer closed the connection without responding, as it does for untrusted nodes.

    `join` catches this and reports that the invitation was not accepted.
    """

    is_refusal = True


class StaleTimestamp(DialFailed):
    """The peer rejected the handshake as a possible replay, because its timestamp was too old.

    Dial again with a timestamp above `highest`, the latest that the peer has seen from this node.
    """

    def __init__(self, highest: int) -> None:
        super().__init__("the timestamp was stale")
        self.highest = highest


class HandshakeFailed(AkshiError):
    """A handshake message is malformed, not authentic or late.

    The listener logs it and closes the connection without an answer. For the dialer, it becomes
    `NotReached`.
    """


class Stranger(HandshakeFailed):
    """An incoming handshake came from a key that this node does not trust.

    The caller gets no answer. `claimed` is the key that it presented, which is reported to the
    operator.
    """

    def __init__(self, claimed: bytes | None) -> None:
        super().__init__("not trusted")
        self.claimed = claimed


class CallerRefused(HandshakeFailed):
    """This node refused an incoming handshake from the authenticated `peer`, and told it why."""

    def __init__(self, peer: bytes, *, why: str) -> None:
        super().__init__(f"refused: {why}")
        self.peer = peer


class MalformedRecord(AkshiError):
    """The peer sent data that violates the link protocol or exceeds its flow control window.

    The code that catches this should tell the peer why, and close the link.
    """

    def __init__(self, why: str) -> None:
        super().__init__(f"malformed record: {why}")


class LinkLost(AkshiError):
    """The peer closed the connection. The exception's message gives the reason."""


class BrokerLost(AkshiError):
    """A message broker is unreachable, refused this node, or closed the connection.

    All peer connections through that broker end. The node reports the reason and reconnects.
    """

    was_slow = False  # whether data had been arriving slowly


class LoginRefused(BrokerLost):
    """A broker requires credentials, or rejected the ones given."""


class MailRefused(AkshiError):
    """The broker's storage for offline messages (JetStream) refused a request or did not respond.

    Live connections through the broker are not affected.

    Attributes:
        code: JetStream's `err_code`, a NATS status code, or 0 if there is neither.
    """

    def __init__(self, why: str, *, hint: str | None = None, code: int = 0) -> None:
        super().__init__(why, hint=hint)
        self.code = code


def no_address(me: str) -> NoAddressAnswers:
    """Return the failure to reach a peer without a known address; `me` is the DID of this node."""
    command = f"akshi-node trust add {me} --address HOST:PORT"
    why = "the peer has no known address, so it must connect to this node"
    return NoAddressAnswers(why, hint=f"{ELSEWHERE}; or {RunOn.OTHER_MACHINE} {command}")


def key_shared(whose: str, *, is_claim: bool = False) -> DialFailed:
    """Return the error that reports two running nodes using the key of the node `whose`.

    Set `is_claim` if a peer reported this, and this node did not observe it.
    """
    why = f"two running nodes use the key of {whose}, a home was copied"
    hint = (
        f"stop one of them; {RunOn.THAT_MACHINE} akshi-node init --home NEW, and trust its new key"
    )
    hint += ", or let it join the fleet"
    if is_claim:
        return DialFailed(f"the peer says: {why}", hint=f"if you have copied the home, {hint}")
    return DialFailed(why, hint=hint)
