"""The settings for connecting and logging in to a broker."""

import ssl
from collections.abc import Callable
from dataclasses import dataclass, field

from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.tls import client_tls
from sandbox.rules.endpoint import Url


@dataclass(frozen=True, slots=True)
class BrokerAccess:
    """A broker's connection settings and credentials.

    Attributes:
        tls: returns the TLS context for the broker and the proxy.
        login: a token, ``USER:PASSWORD`` or the contents of a credentials file; empty for none.
        proxy_login: the Proxy-Authorization header value.
        hint: replaces the default hint if the broker rejects the credentials or a subject.
        takes_large: accept messages that are larger than a frame, instead of dropping them.
    """

    url: BrokerUrl
    tls: Callable[[], ssl.SSLContext] = client_tls
    login: str = field(default="", repr=False)
    proxy: Url | None = None
    proxy_login: str | None = field(default=None, repr=False)
    hint: str = ""
    takes_large: bool = False
