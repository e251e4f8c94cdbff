"""What a node needs to get to one broker and to log in there."""

import ssl
from collections.abc import Callable
from dataclasses import dataclass, field

from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.tls import client_tls
from sandbox.rules.endpoint import Url


@dataclass(frozen=True, slots=True)
class BrokerAccess:
    """The way to a broker, and the login.

    Attributes:
        tls: returns the settings for TLS with the broker and the proxy.
        login: a token, ``USER:PASSWORD`` or the text of a credentials file; empty for none.
        proxy_login: the value of Proxy-Authorization.
        hint: the remedy if the broker refuses the login or a subject; empty for the usual one.
        takes_large: messages that are larger than a frame are not dropped.
    """

    url: BrokerUrl
    tls: Callable[[], ssl.SSLContext] = client_tls
    login: str = field(default="", repr=False)
    proxy: Url | None = None
    proxy_login: str | None = field(default=None, repr=False)
    hint: str = ""
    takes_large: bool = False
