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
    """[clients]: the HTTP server for API clients, which starts once a client has been added."""

    #: `0` selects a free port.
    port: Annotated[int, Between(0, 65_535)] = PORT_DEFAULT
    #: The public URL, if clients use a proxy or a host name.
    url: Annotated[str | None, Fits(_is_url, "a URL such as https://example.org")] = None
    #: Private addresses that may receive push notifications, as
    #: [endpoints](#agentspeers-agentsfilesystem-agentsendpoints).
    push: tuple[EndpointRule, ...] = ()
    #: The agent whose [card](connections.md#agent-cards-and-descriptions) is also served at the
    #: root.
    card: Annotated[str | None, Fits(_is_agent, "an agent such as self/reader")] = None


SECTIONS: Final = {"clients": ClientsConfig}
