"""The TLS settings with which the node and its client check a server, the same on each Python."""

import ssl


def client_tls() -> ssl.SSLContext:
    """Return new settings: system certificates, checked host names, HTTP/1.1.

    If the machine has no certificate store, as in small containers, `certifi` provides one.
    """
    context = ssl.create_default_context()
    paths = ssl.get_default_verify_paths()
    # Windows has its store in no file.
    if not (paths.cafile or paths.capath or context.cert_store_stats()["x509"]):
        import certifi

        context.load_verify_locations(certifi.where())
    # Python 3.13 turns both flags on. The strict one refuses the authority that `openssl req -x509`
    # makes, which curl and browsers accept. The other lets an intermediate be the trusted one.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    return context
