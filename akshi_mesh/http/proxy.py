"""The proxy through which this process reaches web servers, and the hosts that need none.

`client.py` asks `proxy_for` before each connection, so every user of the client obeys `[proxy]`.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, Self

from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.secrets import OF_NODE, Injection

SECRETS_USER: Final = f"{OF_NODE}proxy"


@dataclass(frozen=True, slots=True)
class DirectHosts:
    """Hosts that bypass the proxy: a hostname, its subdomains, or an IP network.

    >>> DirectHosts.parse("*.corp.example").covers(Url.parse("https://wiki.corp.example"))
    True
    >>> DirectHosts.parse("10.0.0.0/8").covers(Url.parse("http://10.1.2.3:11434"))
    True
    """

    hosts: EndpointRule | IPv4Network | IPv6Network

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a NO_PROXY-style entry: `NAME`, `*.NAME`, `.NAME`, an IP address or a CIDR range.

        Raises:
            MalformedInput: `text` is none of these.
        """
        try:
            return cls(ip_network(text, strict=False))
        except ValueError:
            if not set(text).isdisjoint(":/ "):
                why = "expected NAME, *.NAME, an address or ADDRESS/BITS, without scheme and port"
                raise MalformedInput(why, what="host", text=text) from None
        return cls(EndpointRule.parse(f"*{text}" if text.startswith(".") else text))

    def __str__(self) -> str:
        return str(self.hosts)

    def covers(self, url: Url) -> bool:
        """Return whether the host of `url` matches. An IP network never matches a hostname."""
        if isinstance(self.hosts, EndpointRule):
            return self.hosts.covers_host(url.host)
        return url.address is not None and url.address in self.hosts


_LOOPBACK = tuple(map(DirectHosts.parse, ("localhost", "*.localhost", "127.0.0.0/8", "::1")))


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP proxy that supports CONNECT.

    Attributes:
        direct: Hosts that bypass the proxy, in addition to loopback.
        resolves: Whether the owner trusts the proxy to resolve names and block private addresses.
        credentials: Returns the Proxy-Authorization value, or None. May raise `PortRefused`.
        stored_login: Returns the secret that `credentials` would use now, or None if there is no
            usable one. It is not audited, and only serves to detect a change.
    """

    url: Url
    direct: tuple[DirectHosts, ...] = ()
    resolves: bool = False
    credentials: Callable[[], str | None] = field(default=lambda: None, compare=False)
    stored_login: Callable[[], Injection | None] = field(default=lambda: None, compare=False)


_in_use: Proxy | None = None


def use_proxy(proxy: Proxy | None) -> None:
    """Route this process's future connections through `proxy`, or directly if it is None."""
    global _in_use
    _in_use = proxy


def proxy_for(url: Url) -> Proxy | None:
    """Return the proxy for requests to `url`; None if they go directly."""
    if _in_use is None or any(hosts.covers(url) for hosts in (*_LOOPBACK, *_in_use.direct)):
        return None
    return _in_use
