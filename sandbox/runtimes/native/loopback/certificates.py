"""Issue certificates for the hosts that a native agent contacts, so the node can terminate TLS.

Each agent has a private CA that only this agent trusts. Its key never leaves the node's memory.

`cryptography` takes 40 ms to import, so it is imported lazily.
"""

import os
import ssl
from contextlib import suppress
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from sandbox.kernel import libc
from sandbox.runtimes.native.loopback.server import LOOPBACK

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

CONTEXTS_MAX: Final = 256  # cached per agent; the oldest is evicted
# Always valid, so that clock corrections do no harm. The key is discarded when the node stops.
_NOT_BEFORE: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NOT_AFTER: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280 §4.1.2.5
_NAME_CHARS_MAX: Final = 64  # the limit for a common name; the SAN has the full name


class Authority:
    """The certificate authority of one agent."""

    def __init__(self, agent: str) -> None:
        from cryptography import x509
        from cryptography.hazmat.primitives.asymmetric import ec

        # Clients that use BoringSSL, such as Bun, do not support Ed25519.
        self._key, self._leaf_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
        self._name = f"Akshi node, for agent {agent}"
        self._contexts: dict[str, ssl.SSLContext] = {}
        signs_certificates = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=False,
            encipher_only=False,
            decipher_only=False,
        )
        self.pem = self._certificate(
            self._name,
            self._key,
            (x509.BasicConstraints(ca=True, path_length=None), True),
            (signs_certificates, True),
            (x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()), False),
        )

    def context(self, host: str) -> ssl.SSLContext:
        """Return a server TLS context with a certificate for `host`."""
        context = self._contexts.get(host)
        if context is None:
            if len(self._contexts) >= CONTEXTS_MAX:
                del self._contexts[next(iter(self._contexts))]
            context = self._contexts[host] = self._new_context(host)
        return context

    def _new_context(self, host: str) -> ssl.SSLContext:
        from cryptography import x509
        from cryptography.hazmat.primitives.serialization import (
            Encoding,
            NoEncryption,
            PrivateFormat,
        )

        names: list[x509.GeneralName] = [x509.DNSName(host)]
        with suppress(ValueError):
            names = [x509.IPAddress(ip_address(host))]
        if host == LOOPBACK:  # /etc/hosts resolves `localhost`, so the node only sees its address
            names.append(x509.DNSName("localhost"))
        certificate = self._certificate(
            host,
            self._leaf_key,
            (x509.SubjectAlternativeName(names), False),
            (x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), False),
            (x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), False),
        )
        key = self._leaf_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_alpn_protocols(["http/1.1"])
        # The ssl module only loads keys from files. A memfd keeps the key in memory.
        descriptor = libc.memfd_create("certificate")
        try:
            os.write(descriptor, certificate.encode() + key)
            context.load_cert_chain(f"/proc/self/fd/{descriptor}")
        finally:
            os.close(descriptor)
        return context

    def _certificate(
        self,
        subject: str,
        key: ec.EllipticCurvePrivateKey,
        *extensions: tuple[x509.ExtensionType, bool],
    ) -> str:
        """Sign a certificate and return it as PEM.

        `extensions` are (extension, is_critical) pairs.
        """
        from cryptography import x509
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.serialization import Encoding

        issuer_name, subject_name = (
            x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name[:_NAME_CHARS_MAX])])
            for name in (self._name, subject)
        )
        builder = x509.CertificateBuilder(
            issuer_name=issuer_name,
            subject_name=subject_name,
            public_key=key.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=_NOT_BEFORE,
            not_valid_after=_NOT_AFTER,
        )
        for extension, is_critical in extensions:
            builder = builder.add_extension(extension, critical=is_critical)
        return builder.sign(self._key, SHA256()).public_bytes(Encoding.PEM).decode()
