"""[dashboard] in runtime.toml: where the pages are served."""

import re
from dataclasses import dataclass
from socket import gethostname
from typing import Annotated, Final

from akshi_mesh.config.listener import ListenerConfig
from akshi_mesh.config.section import Fits, Parsed, WrongValue
from identity.cbor import Between
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url

PORT_DEFAULT: Final = 3210
HOST: Final = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
PUBLIC_URL: Final = "an https address without a path, such as https://node.example.net"


def parse_public_url(text: str) -> Url:
    """Return the address of a proxy; a bare host name means https. Raises ValueError."""
    url = Url.parse(text if "://" in text else f"https://{text}")
    if url.scheme != "https":
        raise ValueError("without TLS, others could read the login")
    if url.target != "/":
        raise ValueError("the pages need a host name of their own")
    return url


@dataclass(frozen=True, slots=True)
class DashboardConfig(ListenerConfig):
    """[dashboard]: if the section exists, the dashboard starts with the node.

    Without the section, it starts when `akshi-node dashboard` asks for it. `host` is the name by
    which browsers on other machines find this one; by default the name of this machine.
    `public_url` is the address of a proxy that ends TLS; it reaches the node at `port`, or at the
    Unix socket `socket`.
    """

    port: Annotated[int, Between(1, 65_535)] = PORT_DEFAULT
    host: Annotated[str | None, Fits(HOST.fullmatch, "a host name")] = None
    rate_limit: Annotated[int, Between(10, 60_000)] = 300
    rate_limit_burst: Annotated[int, Between(10, 10_000)] = 50
    public_url: Annotated[Url | None, Parsed(parse_public_url, PUBLIC_URL)] = None
    socket: Annotated[str | None, Fits(re.compile("/.+").fullmatch, "an absolute path")] = None

    def __post_init__(self) -> None:
        ListenerConfig.__post_init__(self)
        if self.public_url is not None and self.host is not None:
            raise WrongValue("host", why="public_url names the host; remove 'host'")
        if self.public_url is None and self.socket is not None:
            raise WrongValue("socket", why="a socket is for a proxy, so it needs public_url")

    def lasting_url(self, port: int) -> Url | None:
        """Return the address for pairings and notifications, or None if each start has its own."""
        if self.public_url is not None or self.tls_cert is None:
            return self.public_url
        if self.host is None and self.is_local:
            return None
        try:
            return Url("https", self.host or gethostname().lower(), port)
        except MalformedInput:  # no browser would find such a name
            return None


SECTIONS: Final = {"dashboard": DashboardConfig}
