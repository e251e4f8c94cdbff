"""Explain why an iroh relay is unreachable, and detect changes to the host's DNS settings."""

import hashlib
from contextlib import suppress
from pathlib import Path
from typing import Final

from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.iroh_side.frames import OfflineCause

DNS_FILES: Final = (Path("/etc/resolv.conf"), Path("/etc/hosts"))


def dns_fingerprint() -> bytes:
    """Return a hash of the host's DNS settings. Does blocking I/O."""
    digest = hashlib.sha256()
    for path in DNS_FILES:
        with suppress(OSError):  # an offline machine may have no resolv.conf
            digest.update(path.read_bytes())
    return digest.digest()


def explain_offline(cause: int, url: BrokerUrl, *, has_token: bool) -> tuple[str, str]:
    """Return the reason and the hint for an `OfflineCause` of the relay at `url`."""
    match cause:
        case OfflineCause.REFUSED:
            return (
                "it refused this node" + (" and its token" if has_token else ""),
                "check the relay's access rules; for access.allowlist, add the output of: "
                "akshi-node whoami --hex; for access.shared_token, store the token: "
                f"akshi-node secrets set relay --agent broker --endpoint {url.origin}",
            )
        case OfflineCause.CERTIFICATE_DATES:
            return (
                "its TLS certificate has expired or is not valid yet",
                "renew the relay's certificate, or correct this machine's clock",
            )
        case OfflineCause.CERTIFICATE_NAME:
            return (
                f"its TLS certificate is not valid for {url.address.host}",
                "use the host name in the relay's certificate; on public Wi-Fi, sign in first",
            )
        case OfflineCause.CERTIFICATE_UNTRUSTED:
            return (
                "its TLS certificate is not trusted",
                "give the relay a full certificate chain from a public CA; iroh does not accept "
                "private CAs or TLS inspection",
            )
        case _:
            return (
                "it does not answer",
                "check that the relay is running, that its name, port and scheme are correct, and "
                "that this machine is online without a proxy",
            )
