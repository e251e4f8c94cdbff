"""[clients] in runtime.toml: the listener for API clients."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.listener import ListenerConfig
from akshi_mesh.config.section import Fits
from identity.cbor import Between
from sandbox.capabilities.a2a import AgentAddress
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import EndpointRule

PORT_DEFAULT: Final = 3211
URL_CHARACTERS_MAX: Final = 300


def _is_url(text: str) -> bool:
    is_web = text.startswith(("http://", "https://"))
    return is_web and text.isascii() and text.isprintable() and len(text) <= URL_CHARACTERS_MAX


def _is_agent(text: str) -> bool:
    try:
        AgentAddress.parse(text)
    except MalformedInput:
        return False
    return True


@dataclass(frozen=True, slots=True)
class ClientsConfig(ListenerConfig):
    """The [clients] section of runtime.toml, which configures the HTTP server for API clients.

    The server only starts once a client has been added.

    Attributes:
        port: the port to listen on; 0 picks any free port.
        url: the node's external URL, if clients use a proxy or host name.
        push: the non-public addresses that may receive push notifications.
        card: the agent whose A2A agent card is served at the well-known path.
    """

    port: Annotated[int, Between(0, 65_535)] = PORT_DEFAULT
    url: Annotated[str | None, Fits(_is_url, "a URL such as https://example.org")] = None
    push: tuple[EndpointRule, ...] = ()
    card: Annotated[str | None, Fits(_is_agent, "an agent such as self/reader")] = None


SECTIONS: Final = {"clients": ClientsConfig}
