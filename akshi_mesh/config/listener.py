"""Settings shared by the configuration sections that open an HTTP listener."""

import ipaddress
from dataclasses import dataclass
from typing import Annotated

from akshi_mesh.config.section import ExistingFile, Parsed, WrongValue


def parse_bind(text: str) -> str:
    """Return the canonical form of an IP address, treating "localhost" as 127.0.0.1."""
    return str(ipaddress.ip_address("127.0.0.1" if text == "localhost" else text))


@dataclass(frozen=True, slots=True)
class ListenerConfig:
    """An HTTP listener's address, and the TLS certificate required for non-loopback addresses."""

    #: With `false`, the node does not open the port at startup.
    enabled: bool = True
    port: int = 0
    #: A non-loopback address requires TLS.
    bind: Annotated[str, Parsed(parse_bind, "an IP address of this machine")] = "127.0.0.1"
    #: The certificate, as a PEM file.
    tls_cert: Annotated[str | None, ExistingFile()] = None
    #: Its unencrypted private key.
    tls_key: Annotated[str | None, ExistingFile()] = None

    def __post_init__(self) -> None:
        if (self.tls_cert is None) != (self.tls_key is None):
            raise WrongValue("tls_cert", why="expected both tls_cert and tls_key, or neither")
        if not self.is_local and self.tls_cert is None:
            why = f"{self.bind} is not a loopback address, so it needs tls_cert and tls_key"
            raise WrongValue("bind", why=why)

    @property
    def is_local(self) -> bool:
        """Whether the listener is bound to a loopback address."""
        return ipaddress.ip_address(self.bind).is_loopback
