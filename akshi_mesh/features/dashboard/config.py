"""The [dashboard] section of runtime.toml."""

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
    """Parse a reverse proxy's URL, or raise ValueError. A bare host name implies https."""
    url = Url.parse(text if "://" in text else f"https://{text}")
    if url.scheme != "https":
        raise ValueError("without TLS, the login token could be intercepted")
    if url.target != "/":
        raise ValueError("the dashboard needs its own host name and cannot be served under a path")
    return url


@dataclass(frozen=True, slots=True)
class DashboardConfig(ListenerConfig):
    """[dashboard]: if the section is present, the dashboard starts with the node."""

    #: If it is in use, the node takes the next free one, unless `public_url` is set.
    port: Annotated[int, Between(1, 65_535)] = PORT_DEFAULT
    #: With a non-default `bind`, the only host name that browsers may use. Default: the machine's
    host: Annotated[str | None, Fits(HOST.fullmatch, "a host name")] = None
    #: Requests per minute from one browser.
    rate_limit: Annotated[int, Between(10, 60_000)] = 300
    #: Requests per burst.
    rate_limit_burst: Annotated[int, Between(10, 10_000)] = 50
    #: Instead of `host`, a reverse proxy that terminates TLS.
    public_url: Annotated[Url | None, Parsed(parse_public_url, PUBLIC_URL)] = None
    #: With `public_url`, [a Unix socket](assistant.md#shared-machines) to listen on instead of the
    #: port.
    socket: Annotated[str | None, Fits(re.compile("/.+").fullmatch, "an absolute path")] = None

    def __post_init__(self) -> None:
        ListenerConfig.__post_init__(self)
        if self.public_url is not None and self.host is not None:
            raise WrongValue("host", why="public_url already sets the host; remove 'host'")
        if self.public_url is None and self.socket is not None:
            raise WrongValue(
                "socket", why="a socket is only used by a reverse proxy, so it needs public_url"
            )

    def uses(self, host: str) -> bool:
        """Return whether the dashboard may be served under the host name `host`.

        This includes every name of the form `akshi-*.localhost`, since the node generates such
        names.
        """
        if host.startswith("akshi-") and host.endswith(".localhost"):
            return True
        if self.public_url is not None:
            return host == self.public_url.netloc_host
        return host == (self.host or (None if self.is_local else gethostname().lower()))

    def lasting_url(self, port: int) -> Url | None:
        """Return the dashboard's stable URL, or None if it changes at each start.

        Paired browsers and notifications need this URL.
        """
        if self.public_url is not None or self.tls_cert is None:
            return self.public_url
        if self.host is None and self.is_local:
            return None
        try:
            return Url("https", self.host or gethostname().lower(), port)
        except MalformedInput:  # a browser could not resolve this host name either
            return None


SECTIONS: Final = {"dashboard": DashboardConfig}
