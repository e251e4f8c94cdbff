"""Look up the proxy and the stored credentials for a broker connection."""

from functools import cache
from typing import Final

from akshi_mesh.http.client import node_tls
from akshi_mesh.http.proxy import proxy_for
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from sandbox.errors import AuditUnavailable, MalformedInput, PortRefused
from sandbox.ports import SecretsPort
from sandbox.rules.endpoint import Url

SECRETS_USER: Final = "broker"  # for `akshi-node secrets set NAME --agent broker`
_tls: Final = cache(node_tls)


def broker_access(secrets: SecretsPort, url: BrokerUrl) -> BrokerAccess:
    """Return the TLS, proxy and login settings for connecting to the message broker at `url`."""
    try:
        proxy = proxy_for(Url.parse(url.origin))
        proxy_login = proxy.credentials() if proxy else None
    except (PortRefused, AuditUnavailable, MalformedInput) as failure:
        raise BrokerLost(str(failure), hint="akshi-node doctor") from failure
    login = broker_login(secrets, url)
    return BrokerAccess(url, _tls, login, proxy.url if proxy else None, proxy_login)


def broker_login(secrets: SecretsPort, url: BrokerUrl, *, is_sent: bool = True) -> str:
    """Return the stored credentials for the NATS broker or iroh relay at `url`, or "" if none.

    Pass `is_sent=False` if they will not be sent anywhere, so that the audit log does not record a
    use of the secret.
    """
    try:
        logins = secrets.injections(SECRETS_USER, Url.parse(url.origin), "GET", are_sent=is_sent)
    except (PortRefused, AuditUnavailable, MalformedInput) as failure:
        raise BrokerLost(str(failure), hint="akshi-node doctor") from failure
    return logins[0].value.removeprefix("Bearer ") if logins else ""
