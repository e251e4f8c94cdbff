"""The settings for connecting and logging in to a broker."""

import ssl
from collections.abc import Callable
from dataclasses import dataclass, field

from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.tls import client_tls
from sandbox.rules.endpoint import Url


@dataclass(frozen=True, slots=True)
class BrokerAccess:
    """A broker's connection settings and credentials."""

    url: BrokerUrl
    tls: Callable[[], ssl.SSLContext] = client_tls  # for the broker and the proxy
    login: str = field(default="", repr=False)  # a token, USER:PASSWORD, or a credentials file
    proxy: Url | None = None
    proxy_login: str | None = field(default=None, repr=False)  # the Proxy-Authorization value
    hint: str = ""  # replaces the default hint if the broker rejects the credentials or a subject
    is_metered: Callable[[], bool] = lambda: False  # called from the connection's thread
    takes_large: bool = False  # accept messages that are larger than a frame, instead of dropping
    is_slow: bool = False  # the previous connection was lost on a slow link
