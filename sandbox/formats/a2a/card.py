"""Locate an A2A server's agent card, and read its endpoint and protocol binding.

Source: A2A 1.0.0, sections 4.4 and 8.2; A2A 0.3.0, section 5.
"""

from collections.abc import Collection
from typing import Final
from urllib.parse import urljoin, urlsplit

from sandbox.formats.a2a import v0_3
from sandbox.formats.a2a.protocol import RPC, V0_3, V1_0, Json, rpc_request

CARD_PATHS: Final = ("/.well-known/agent-card.json", "/.well-known/agent.json")  # current, 0.2
# A card with one of these hosts gives the server's bind address, not its public address.
_OWN_HOSTS: Final = frozenset({"0.0.0.0", "::", "localhost", "127.0.0.1", "::1"})  # noqa: S104


class Interface:
    """An A2A server's endpoint: its URL, transport binding and protocol version.

    The methods take and return A2A 1.0 messages, and translate them if the server speaks 0.3.
    """

    def __init__(self, url: str, binding: str, version: str) -> None:
        self.url = url
        self.binding = binding
        self.version = version

    def request(self, method: str, params: Json) -> Json:
        """Build a JSON-RPC request body. Raises `KeyError` if A2A 0.3 lacks the method."""
        if self.version == V1_0:
            return rpc_request(method, params)
        return rpc_request(v0_3.OLD_METHODS[method], v0_3.old_params(method, params))

    def result(self, method: str, answer: Json) -> Json:
        """Return the result of a successful JSON-RPC response, in the 1.0 format."""
        result: Json = answer["result"]
        return result if self.version == V1_0 else v0_3.new_result(method, result)


def card_urls(url: str) -> list[str]:
    """Return the candidate agent card URLs for the server at `url`, most likely first.

    >>> card_urls("https://example.org/rpc")[::2]
    ['https://example.org/rpc/.well-known/agent-card.json', 'https://example.org/.well-known/agent-card.json']
    """
    parts = urlsplit(url)
    if parts.path.endswith(".json"):
        return [url]
    origin = f"{parts.scheme}://{parts.netloc}"
    places = dict.fromkeys((origin + parts.path.rstrip("/"), origin))
    return [place + path for place in places for path in CARD_PATHS]


def is_card(value: object) -> bool:
    """Return whether `value` looks like an agent card of any A2A version."""
    return isinstance(value, dict) and ("supportedInterfaces" in value or "url" in value)


def interface_in(card: Json, bindings: Collection[str]) -> Interface | None:
    """Return the agent card's first A2A 1.0 endpoint that uses a transport in `bindings`.

    Fall back to its A2A 0.3 JSON-RPC endpoint.
    """
    offered = [
        (entry.get("url"), entry.get("protocolBinding"), entry.get("protocolVersion") or V1_0)
        for entry in card.get("supportedInterfaces") or ()
    ]
    old = [{"url": card.get("url"), "transport": card.get("preferredTransport") or RPC}]
    old += card.get("additionalInterfaces") or ()
    offered += [(entry.get("url"), entry.get("transport"), V0_3) for entry in old]
    for version, wanted in ((V1_0, bindings), (V0_3, (RPC,))):
        for url, binding, named in offered:
            if isinstance(url, str) and binding in wanted and named[:2] == version[:2]:
                return Interface(url, binding, version)
    return None


def endpoint_of(named: str, *, card_url: str, configured: str) -> str:
    """Choose the URL to which requests for an A2A server are sent.

    `named` is the URL in the agent card that was fetched from `card_url`, and `configured` is the
    URL that the owner gave.

    >>> card = "https://example.org/.well-known/agent-card.json"
    >>> endpoint_of("http://0.0.0.0:8000/rpc", card_url=card, configured="https://example.org")
    'https://example.org/rpc'
    """
    ours = urlsplit(configured)
    if card_url != configured and ours.path.strip("/") not in _place_of(urlsplit(card_url).path):
        return configured  # the root card may describe another agent on the same server
    theirs = urlsplit(urljoin(_place_of(card_url) + "/", named))
    if theirs.hostname in _OWN_HOSTS and theirs.hostname != ours.hostname:
        theirs = theirs._replace(scheme=ours.scheme, netloc=ours.netloc)
    return theirs.geturl()


def _place_of(card_url: str) -> str:
    """Strip the card's file name and `/.well-known` from its URL."""
    return card_url.rpartition("/")[0].removesuffix("/.well-known")
