"""Generate Cargo and Maven configuration files for the workspace jail.

The owner sets a mirror in the agent's `environment`, but these tools only read mirrors from files.
The files are outside the agent's home, so the agent's own settings still apply.
"""

import html
import json
from collections.abc import Mapping
from typing import Final

CARGO_MIRROR: Final = "AKSHI_CARGO_MIRROR"
MAVEN_MIRROR: Final = "AKSHI_MAVEN_MIRROR"
_CARGO_CONFIG: Final = "/.cargo/config.toml"  # cargo reads it in each directory above a project
_MAVEN_SETTINGS: Final = "/etc/maven/settings.xml"  # where Debian's Maven has its global settings
_TRUST_STORE: Final = "/etc/akshi/node.p12"


def tool_settings(
    environment: Mapping[str, str], certificate: str
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the files and environment variables that configure Cargo and Maven.

    `certificate` is the agent's CA certificate, in PEM format.
    """
    files = {_TRUST_STORE: _trust_store(certificate)}
    variables = {"MAVEN_OPTS": f"-Djavax.net.ssl.trustStore={_TRUST_STORE}"}
    if url := environment.get(CARGO_MIRROR):
        registry = json.dumps(f"sparse+{url.removeprefix('sparse+').rstrip('/')}/")
        files[_CARGO_CONFIG] = (
            f'[source.crates-io]\nreplace-with = "akshi"\n[source.akshi]\nregistry = {registry}\n'
        )
    if url := environment.get(MAVEN_MIRROR):
        mirror = f"<id>akshi</id><mirrorOf>external:*</mirrorOf><url>{html.escape(url)}</url>"
        files[_MAVEN_SETTINGS] = (
            f"<settings><mirrors><mirror>{mirror}</mirror></mirrors></settings>"
        )
        variables["MAVEN_ARGS"] = f"--global-settings {_MAVEN_SETTINGS}"  # Maven 3.9 and newer
    return files, variables


def _trust_store(certificate: str) -> str:
    """Return a Java trust store containing `certificate`, encoded for `JailPolicy.files`."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12

    trusted = pkcs12.PKCS12Certificate(
        x509.load_pem_x509_certificate(certificate.encode()), b"node"
    )
    store = pkcs12.serialize_java_truststore([trusted], NoEncryption())
    return store.decode("utf-8", "surrogateescape")
