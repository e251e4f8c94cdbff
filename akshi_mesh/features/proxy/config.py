"""[proxy] in runtime.toml: the proxy for models, MCP servers, `http_fetch` and webhooks."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.model import Name
from akshi_mesh.config.section import Fits, WrongValue
from akshi_mesh.http.proxy import SECRETS_USER, DirectHosts
from identity.cbor import Length
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import SecretBinding, SecretSource

DIRECT_MAX: Final = 256  # each is checked on every request


@dataclass(frozen=True, slots=True)
class ProxyConfig:
    """[proxy]: the HTTP proxy for outgoing requests."""

    #: `http://HOST:PORT` or `https://HOST:PORT`. The proxy must allow `CONNECT`.
    url: (
        Annotated[
            str,
            Fits(
                lambda text: "@" not in text,
                'no password; write secret = "proxy", then: akshi-node secrets set proxy',
            ),
        ]
        | None
    ) = None
    #: The secret that contains `user:password`.
    secret: Name | None = None
    #: Hosts that bypass the proxy, as loopback always does: `NAME`, `*.NAME`, an IP address or
    #: `ADDRESS/BITS`.
    direct: Annotated[tuple[DirectHosts, ...], Length(0, DIRECT_MAX)] = ()
    #: Let the proxy resolve the host names that agents fetch. It must then block private addresses.
    resolves: bool = False

    def __post_init__(self) -> None:
        if self.url is None and (self.secret or self.direct or self.resolves):
            raise WrongValue(why="[proxy] needs 'url'")
        try:
            is_origin = self.place is None or self.place.target == "/"
        except MalformedInput:
            is_origin = False
        if not is_origin:
            raise WrongValue("url", why="'url' expects http://HOST:PORT or https://HOST:PORT")

    @property
    def place(self) -> Url | None:
        """Return the URL of the proxy. As in HTTPS_PROXY, `HOST:PORT` means http."""
        if self.url is None:
            return None
        return Url.parse(self.url if "://" in self.url else f"http://{self.url}")

    @property
    def secrets(self) -> tuple[SecretSource, ...]:
        """The secret that holds the proxy's credentials, or an empty tuple."""
        if self.place is None or self.secret is None:
            return ()
        binding = SecretBinding.parse(
            self.secret, self.place.origin, agent=SECRETS_USER, format="Basic {base64}"
        )
        return (SecretSource(binding),)


SECTIONS: Final = {"proxy": ProxyConfig}
