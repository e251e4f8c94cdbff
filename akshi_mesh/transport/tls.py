"""TLS client settings that behave the same on every supported Python version."""

import ssl


def client_tls() -> ssl.SSLContext:
    """Return a new TLS context with system CAs, hostname verification and ALPN for HTTP/1.1.

    Falls back to `certifi` if the machine has no CA store, as in minimal containers.
    """
    context = ssl.create_default_context()
    paths = ssl.get_default_verify_paths()
    # On Windows, the CA store is not a file.
    if not (paths.cafile or paths.capath or context.cert_store_stats()["x509"]):
        import certifi

        context.load_verify_locations(certifi.where())
    # Python 3.13 enables both flags. STRICT rejects the CA certificates from `openssl req -x509`,
    # which curl and browsers accept. PARTIAL_CHAIN lets an intermediate be the trust anchor.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    return context
