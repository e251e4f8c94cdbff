"""The client's side of SCRAM-SHA-256 (RFC 5802 and 7677), as PostgreSQL uses it.

The password never leaves the node, and the server must prove that it knows the password's verifier.
With channel binding (RFC 5929), both proofs also cover the server's certificate, so a machine in
the middle cannot pass them on, even if it has a certificate that the node trusts.
"""

import base64
import hashlib
import hmac
import re
import stringprep
import unicodedata
from typing import Final

from sandbox.postgres.errors import DatabaseLoginFailed, protocol_violation

# PostgreSQL's default is 4,096. This many take about half a second of CPU time.
ITERATIONS_MAX: Final = 1_000_000
_CHALLENGE: Final = re.compile(rb"r=([^,]+),s=([^,]+),i=([1-9][0-9]{0,9})(?:,[^,]+)*")
_PROHIBITED: Final = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


def prepare_password(password: str) -> str:
    """Apply SASLprep (RFC 4013) as the server did when it stored the password.

    PostgreSQL departs from the RFC twice: it checks the characters before it normalizes them, and
    it uses a password that fails a check unchanged.
    """
    spaced = (" " if stringprep.in_table_c12(char) else char for char in password)
    mapped = "".join(char for char in spaced if not stringprep.in_table_b1(char))
    if not mapped or any(in_table(char) for char in mapped for in_table in _PROHIBITED):
        return password
    if any(map(stringprep.in_table_d1, mapped)):
        is_enclosed = stringprep.in_table_d1(mapped[0]) and stringprep.in_table_d1(mapped[-1])
        if not is_enclosed or any(map(stringprep.in_table_d2, mapped)):
            return password
    return unicodedata.normalize("NFKC", mapped)


class ScramExchange:
    """One exchange: `first`, then `answer`, then `verify`.

    Args:
        header: The GS2 header, which says whether the channel is bound.
        binding: The hash of the server's certificate if it is, and otherwise empty.
        user: PostgreSQL ignores it in favor of the startup packet's.
    """

    def __init__(self, nonce: bytes, header: bytes, binding: bytes, user: bytes = b"") -> None:
        self._nonce = nonce
        self._channel = base64.b64encode(header + binding)
        self._first_bare = b"n=%s,r=%s" % (user, nonce)
        self._server_proof = b""
        self.first = header + self._first_bare

    def answer(self, challenge: bytes, password: str) -> bytes:
        """Return the client's proof. This derives a key, so call it in a thread."""
        nonce, salt, iterations = self._parse(challenge)
        salted = hashlib.pbkdf2_hmac(
            "sha256", prepare_password(password).encode(), salt, iterations
        )
        final = b"c=%s,r=%s" % (self._channel, nonce)
        transcript = b",".join((self._first_bare, challenge, final))
        client_key = _mac(salted, b"Client Key")
        signature = _mac(hashlib.sha256(client_key).digest(), transcript)
        proof = bytes(left ^ right for left, right in zip(client_key, signature, strict=True))
        self._server_proof = b"v=" + base64.b64encode(_mac(_mac(salted, b"Server Key"), transcript))
        return final + b",p=" + base64.b64encode(proof)

    def verify(self, outcome: bytes) -> None:
        """Check the server's proof."""
        proof = outcome.partition(b",")[0]
        if not self._server_proof or not hmac.compare_digest(proof, self._server_proof):
            raise DatabaseLoginFailed(
                "the database server could not prove that it knows the password",
                hint="check that the URL names the right server, and that nothing intercepts it",
            )

    def _parse(self, challenge: bytes) -> tuple[bytes, bytes, int]:
        found = _CHALLENGE.fullmatch(challenge)
        if not found or not found[1].startswith(self._nonce) or found[1] == self._nonce:
            raise protocol_violation("an invalid SCRAM challenge")
        try:
            salt = base64.b64decode(found[2], validate=True)
        except ValueError:
            raise protocol_violation("an invalid SCRAM salt") from None
        if int(found[3]) > ITERATIONS_MAX:
            raise DatabaseLoginFailed(
                f"the database server asked for more than {ITERATIONS_MAX:,} SCRAM iterations",
                hint="lower scram_iterations on the server, and set the role's password again",
            )
        return found[1], salt, int(found[3])


def _mac(key: bytes, data: bytes) -> bytes:
    return hmac.digest(key, data, "sha256")
