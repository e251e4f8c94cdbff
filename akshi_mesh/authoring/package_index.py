"""Give pip and uv the package index that the user configured for pip, and no other setting.

Settings travel in environment variables, because URLs can contain credentials, and every user of
the machine can read a command line. For the same reason, errors never contain a URL.
"""

import json
import os
import re
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.confined_pip import SOURCES_VARIABLE, run_python
from akshi_mesh.errors import Unreachable, UsageError

# Only pip knows how its files, sections and variables combine.
_PRINT_OPTIONS: Final = """\
import json
from pip._internal.cli import cmdoptions, parser
options = parser.ConfigOptionParser(name="install", add_help_option=False)
for group in (cmdoptions.general_group, cmdoptions.index_group):
    options.add_option_group(cmdoptions.make_option_group(group, options))
print(json.dumps(vars(options.parse_args([])[0]), default=str))
"""
_AUTHORITY: Final = re.compile(r"([^:/?#]+://)(?:([^/?#]*)@)?([^/?#@]*)([/?#].*|)", re.DOTALL)
_DEFAULT_PORTS: Final = {"http://": ":80", "https://": ":443"}


@dataclass(frozen=True, slots=True)
class PipIndex:
    """A place where pip looks for libraries. `is_flat` marks a folder or page of `find-links`."""

    url: str = field(repr=False)
    is_flat: bool = False

    def is_at(self, location: str) -> bool:
        """Return whether a URL or path refers to this index, whatever its credentials."""
        return bool(location) and bare_url(self.url) == bare_url(as_url(location))

    @property
    def credentials(self) -> str:
        """The URL's percent-encoded `USER:PASSWORD` or `USER`, or an empty string."""
        parts = _AUTHORITY.fullmatch(self.url)
        return (parts[2] or "") if parts else ""

    def __str__(self) -> str:
        """Return the host or the folder. The path of a URL is left out, as it can hold a token."""
        place = bare_url(self.url).partition("://")[2]
        return place.partition("/")[0] or place


class NoWheel(UsageError):
    """A library has no wheel for this machine in its index. Retrying will not help."""


class IndexUnreachable(Unreachable):
    """The package index did not answer, or denied access. A later attempt may succeed."""

    hint = "check the network and the settings in `pip config list`, then try again"

    def __init__(self, libraries: str, output: str) -> None:
        why = "is unreachable"
        if "CaUsedAsEndEntity" in output:  # pip accepts such a certificate, but uv's TLS does not
            why = (
                "has a self-signed CA certificate, which uv rejects even in PIP_CERT; issue the "
                "certificate with `basicConstraints=CA:FALSE`, or from a separate CA"
            )
        elif "certificate" in output.lower():
            why = "has an untrusted certificate; set PIP_CERT to the file of its CA"
        elif any(sign in output for sign in ("Unauthorized", "Forbidden")):
            why = "denied access; check its credentials"
        super().__init__(f"could not get {libraries}: the package index {why}")


def without_urls(output: str) -> str:
    """Return an installer's output as one line for an error message."""
    words = ("<URL>" if "://" in word else word for word in output.split())
    return " ".join(filter(str.isprintable, words))


def index_environment() -> dict[str, str]:
    """Return the whole environment for pip or uv. Raises UsageError."""
    done = run_python("pip", sys.executable, "-I", "-c", _PRINT_OPTIONS)
    if done.returncode:
        raise UsageError("could not read pip's settings", hint="run `pip config list` to see why")
    options = json.loads(done.stdout)
    # pip skips a missing folder of wheels, whereas uv would fail.
    links = [
        as_url(link) for link in options["find_links"] if "://" in link or _path(link).exists()
    ]
    cert = options["cert"] or os.getenv("REQUESTS_CA_BUNDLE") or os.getenv("CURL_CA_BUNDLE")
    client_cert = options["client_cert"]
    uses_keyring = options["keyring_provider"] in ("import", "subprocess")
    settings = {
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_INDEX_URL UV_DEFAULT_INDEX": as_url(options["index_url"]),
        "PIP_EXTRA_INDEX_URL UV_INDEX": " ".join(map(as_url, options["extra_index_urls"])),
        "PIP_NO_INDEX": options["no_index"],
        "PIP_FIND_LINKS": " ".join(links),
        "UV_FIND_LINKS": ",".join(link.replace(",", "%2C") for link in links),
        "PIP_TRUSTED_HOST UV_INSECURE_HOST": " ".join(options["trusted_hosts"]),
        "PIP_CERT SSL_CERT_FILE": cert and _path(cert),
        "PIP_CLIENT_CERT SSL_CLIENT_CERT": client_cert and _path(client_cert),
        "PIP_PROXY HTTP_PROXY HTTPS_PROXY": options["proxy"],
        "PIP_TIMEOUT UV_HTTP_TIMEOUT": max(1, round(options["timeout"])),
        "PIP_RETRIES UV_HTTP_RETRIES": str(options["retries"]),
        "PIP_KEYRING_PROVIDER": options["keyring_provider"],
        "UV_KEYRING_PROVIDER": uses_keyring and "subprocess",
    }
    ignored = ("PIP_", "UV_", "RUST_LOG", "FORCE_COLOR")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
    return inherited | {
        name: str(value) for names, value in settings.items() if value for name in names.split()
    }


def pip_indexes(environment: Mapping[str, str]) -> list[PipIndex]:
    """Return the distinct places that pip searches, given the result of `index_environment`."""
    urls = [environment.get("PIP_INDEX_URL", ""), environment.get("PIP_EXTRA_INDEX_URL", "")]
    indexes = [] if "PIP_NO_INDEX" in environment else list(map(PipIndex, " ".join(urls).split()))
    indexes += [
        PipIndex(url, is_flat=True) for url in environment.get("PIP_FIND_LINKS", "").split()
    ]
    distinct: dict[tuple[str, bool], PipIndex] = {}
    # If an index is listed twice, keep the entry that has credentials.
    for index in sorted(indexes, key=lambda index: bool(index.credentials)):
        distinct[bare_url(index.url), index.is_flat] = index
    return list(distinct.values())


def restricting(named: Mapping[str, PipIndex]) -> dict[str, str]:
    """Return the variable that makes our pip look for each library only in its own index."""
    places = {name: (index.url, index.is_flat) for name, index in named.items()}
    return {SOURCES_VARIABLE: json.dumps(places)}


def bare_url(url: str) -> str:
    """Return `url` without credentials, in a form that can be compared.

    >>> bare_url("HTTPS://me:p@ss@Wheels.example:443/Simple/")
    'https://wheels.example/Simple'
    """
    if parts := _AUTHORITY.fullmatch(url):
        scheme = parts[1].lower()
        url = scheme + parts[3].lower().removesuffix(_DEFAULT_PORTS.get(scheme, "")) + parts[4]
    return url.rstrip("/")


def _path(text: str) -> Path:
    # Installers run in another directory. Unlike Path's method, this accepts an unknown `~user`.
    return Path(os.path.expanduser(text)).absolute()  # noqa: PTH111


def as_url(location: str) -> str:
    return location if "://" in location else _path(location).as_uri()
