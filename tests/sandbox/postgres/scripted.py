"""A server's side of a login, for the cases that a real PostgreSQL does not produce."""

import base64
import hashlib
import hmac

import trio

from sandbox.postgres.address import DatabaseAddress
from sandbox.postgres.messages import message

ADDRESS = DatabaseAddress("db.example", 5432, "quoter", "shop")
PASSWORD = "Vq7-kettle-Zx41-harbor-mB9"
SALT = b"salt"
SERVER_KEY = (4242).to_bytes(4) + b"real"


def request(code, data=b""):
    return code.to_bytes(4) + data


def row(*values):
    fields = b"".join(len(value).to_bytes(4) + value for value in values)
    return message(b"D", len(values).to_bytes(2) + fields)


def error(sqlstate, text="no"):
    return message(b"E", f"SFATAL\0C{sqlstate}\0M{text}\0\0".encode())


ACCEPTED = message(b"R", request(0))
READY = message(b"Z", b"I")
NARROW = message(b"T", b"") + row(b"end", b"") + message(b"C", b"SELECT 1\0") + READY
WELCOME = ACCEPTED + message(b"K", SERVER_KEY) + READY + NARROW


def split(data):
    """Return the kind and body of each message."""
    found = []
    while data:
        end = 1 + int.from_bytes(data[1:5])
        found.append((data[:1], data[5:end]))
        data = data[end:]
    return found


def server_proof(first, challenge, final):
    """Compute `ServerSignature` of RFC 5802, for a challenge with `SALT` and one iteration."""
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), SALT, 1)
    transcript = b",".join((first.split(b",", 2)[2], challenge, final.partition(b",p=")[0]))
    key = hmac.digest(salted, b"Server Key", "sha256")
    return b"v=" + base64.b64encode(hmac.digest(key, transcript, "sha256"))


class ScriptedStream(trio.abc.Stream):
    """Delivers `unread` in pieces of at most `piece_bytes`, then ends. Collects what is sent."""

    def __init__(self, unread, piece_bytes=1_000_000):
        self.unread = unread
        self.sent = b""
        self._piece_bytes = piece_bytes

    async def send_all(self, data):
        self.sent += data

    async def receive_some(self, max_bytes=None):
        data = self.unread[: min(max_bytes, self._piece_bytes)]
        self.unread = self.unread[len(data) :]
        return data

    async def wait_send_all_might_not_block(self):
        pass

    async def aclose(self):
        pass
