"""Mail messages: envelopes stored on a broker, encrypted for their receiver.

    Noise X:  <- s
              ...
              -> e, es, s, ss      {1: hello, 2: [envelope, …], 3: membership chain}

This one-way pattern has no replay protection or forward secrecy: the broker can replay a message,
and the receiver's key decrypts recorded ones. The envelopes are signed, and the engine deduplicates
them.

Spec: docs/spec/mail.md.
"""

from dataclasses import dataclass
from typing import Final

from akshi_mesh.transport.circuit import FRAME_BYTES_MAX
from akshi_mesh.transport.errors import HandshakeFailed
from akshi_mesh.transport.handshake import Handshake, Pattern, known_x25519_public
from identity import cbor
from identity.errors import Malformed, MalformedKey
from identity.keys import SigningKey
from sync.tasks.mail import ENVELOPES_MAX

X: Final = Pattern("X", False, True, (("e", "es", "s", "ss"),))
MAIL_MESSAGE_BYTES_MAX: Final = FRAME_BYTES_MAX
_NOISE_BYTES: Final = 32 + 48 + 16
_VALUES_MAX: Final = 2 * ENVELOPES_MAX  # the rest is reserved for future fields
_HELLO = 1
_ENVELOPES = 2
_CHAIN = 3


@dataclass(frozen=True, slots=True)
class MailMessage:
    """The plaintext of a message that a broker stores for an offline node.

    `hello` is the HELLO message that the sender would send first on a live connection.
    """

    hello: bytes
    envelopes: tuple[bytes, ...] = ()
    chain: bytes = b""

    def encode(self) -> bytes:
        chain = {_CHAIN: self.chain} if self.chain else {}
        return cbor.dumps({_HELLO: self.hello, _ENVELOPES: list(self.envelopes), **chain})

    @classmethod
    def decode(cls, data: bytes) -> MailMessage:
        """Decode a mail message, ignoring unknown fields. Raises Malformed."""
        fields = cbor.loads(data, size_max=MAIL_MESSAGE_BYTES_MAX, values_max=_VALUES_MAX)
        if not isinstance(fields, dict):
            raise Malformed("mail message", "the content must be a map")
        hello = fields.get(_HELLO)
        found = fields.get(_ENVELOPES)
        chain = fields.get(_CHAIN, b"")
        if type(hello) is not bytes or type(chain) is not bytes or type(found) is not list:
            raise Malformed(
                "mail message",
                "expected a hello message and an array of envelopes in mail from a peer",
            )
        envelopes = tuple(item for item in found if type(item) is bytes)
        if len(envelopes) != len(found) or len(found) > ENVELOPES_MAX:
            raise Malformed(
                "mail message", f"expected at most {ENVELOPES_MAX} envelopes, each a byte string"
            )
        return cls(hello, envelopes, chain)

    def room_bytes(self, payload_bytes_max: int) -> int:
        """Return how many more bytes fit in this message, allowing for the encryption overhead.

        `payload_bytes_max` is the broker's message size limit.
        """
        longer_array = 1
        used = _NOISE_BYTES + len(self.encode()) + longer_array
        return min(payload_bytes_max, MAIL_MESSAGE_BYTES_MAX) - used


class MailCipher:
    """Encrypts and decrypts mail: the messages that a broker stores while a node is offline."""

    def __init__(self, key: SigningKey, *, network: str) -> None:
        self._me = key.public_key
        self._secret = key.x25519_secret()
        self._network = network

    def encrypt(self, mail: MailMessage, *, receiver: bytes, ephemeral_secret: bytes) -> bytes:
        """Encrypt a mail message for `receiver`. `ephemeral_secret` must be 32 new random bytes."""
        return Handshake(
            X,
            initiator=True,
            prologue=self._prologue(receiver, self._me),
            ephemeral_secret=ephemeral_secret,
            static_secret=self._secret,
            remote_static=known_x25519_public(receiver),
        ).write(mail.encode())

    def decrypt(self, data: bytes, *, sender: bytes) -> MailMessage:
        """Decrypt a mail message from `sender` to this node.

        Raises:
            Malformed: it is not from `sender` to this node, or its content is invalid.
        """

        def check(static: bytes) -> None:
            if static != known_x25519_public(sender):
                raise HandshakeFailed(
                    "the mail message was encrypted by a different key than its sender's"
                )

        handshake = Handshake(
            X,
            initiator=False,
            prologue=self._prologue(self._me, sender),
            ephemeral_secret=b"",
            static_secret=self._secret,
        )
        try:
            return MailMessage.decode(handshake.read(data, check))
        except (HandshakeFailed, MalformedKey) as failure:
            raise Malformed(
                "mail message", "the content was not encrypted by the stated sender for this node"
            ) from failure

    def _prologue(self, receiver: bytes, sender: bytes) -> bytes:
        return cbor.dumps(["akshi-mesh/mail", 1, self._network, receiver, sender])
