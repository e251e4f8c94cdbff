"""Parse the broker URLs used in `[mesh] brokers` and in invitations."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Self

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import MalformedAddress

BROKERS_MAX: Final = 8  # each has a connection and a thread
_IROH_PORTS: Final = {"iroh": 443, "iroh+http": 80}
_PORTS: Final = {"nats": 4222, "tls": 4222, "ws": 80, "wss": 443, **_IROH_PORTS}
_URL: Final = re.compile(r"([a-z+]+)://(\[[^]/]*\]|[^:/]*)(:[^/]*)?(/[A-Za-z0-9._~/-]{0,64})?")
_WANTED: Final = "expected nats://HOST:PORT, tls://HOST:PORT, wss://HOST:PORT or iroh://HOST"


@dataclass(frozen=True, slots=True, order=True)
class BrokerUrl:
    """The URL of a NATS server or iroh relay. Credentials belong in the vault, never here.

    >>> str(BrokerUrl.parse("tls://Broker.example"))
    'tls://broker.example:4222'
    """

    scheme: str
    address: Address
    path: str = ""  # only for WebSocket

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read a URL, or raise MalformedAddress."""
        if "@" in text:
            why = (
                "a login belongs in the vault, not in the broker's URL; "
                "see docs/howto/connections.md"
            )
            raise MalformedAddress(f"…@{text.rpartition('@')[2]}", why=why)
        found = _URL.fullmatch(text)
        if found is None or found[1] not in _PORTS:
            raise MalformedAddress(text, why=_WANTED)
        scheme, host, port, path = found.groups()
        address = Address.parse(host.lower() + (port or f":{_PORTS[scheme]}"))
        url = cls(scheme, address, "" if path in (None, "/") else path)
        if address.port == 0 or (url.path and not url.is_websocket):
            raise MalformedAddress(text, why=_WANTED)
        return url

    def __str__(self) -> str:
        if self.address.port == _IROH_PORTS.get(self.scheme):
            return f"{self.scheme}://{str(self.address).rpartition(':')[0]}"
        return f"{self.scheme}://{self.address}{self.path}"

    @property
    def is_iroh(self) -> bool:
        """Whether this URL names an iroh relay rather than a NATS server.

        A relay only forwards live connections. Offline mail, task pools and fleets need NATS.
        """
        return self.scheme in _IROH_PORTS

    @property
    def is_websocket(self) -> bool:
        return self.scheme in ("ws", "wss")

    @property
    def has_tls(self) -> bool:
        return self.scheme in ("tls", "wss", "iroh")

    @property
    def origin(self) -> str:
        """The broker's URL as an HTTP origin, for looking up its secrets and proxy settings."""
        return f"{'https' if self.has_tls else 'http'}://{self.address}"


def nats_only(urls: Iterable[BrokerUrl]) -> tuple[BrokerUrl, ...]:
    """Return the NATS servers among `urls`."""
    return tuple(url for url in urls if not url.is_iroh)
