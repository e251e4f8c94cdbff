"""Give pip and uv the package index that the user configured for pip, and no other setting.

Settings travel in environment variables, because URLs can contain credentials, and every user of
the machine can read a command line. For the same reason, errors never contain a URL.
"""

import json
import os
import sys
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.confined_pip import run_python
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


class NoWheel(UsageError):
    """A library has no wheel for this machine in its index. Retrying will not help."""


class IndexUnreachable(Unreachable):
    """The package index did not answer, or denied access. A later attempt may succeed."""

    hint = "check the network and the settings in `pip config list`, then try again"

    def __init__(self, libraries: str, output: str) -> None:
        why = "is unreachable"
        if "certificate" in output.lower():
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
    links = [_url(link) for link in options["find_links"] if "://" in link or _path(link).exists()]
    cert = options["cert"] or os.getenv("REQUESTS_CA_BUNDLE") or os.getenv("CURL_CA_BUNDLE")
    client_cert = options["client_cert"]
    uses_keyring = options["keyring_provider"] in ("import", "subprocess")
    settings = {
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_INDEX_URL UV_DEFAULT_INDEX": _url(options["index_url"]),
        "PIP_EXTRA_INDEX_URL UV_INDEX": " ".join(map(_url, options["extra_index_urls"])),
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


def _path(text: str) -> Path:
    return Path(text).expanduser().absolute()  # installers run in another directory


def _url(location: str) -> str:
    return location if "://" in location else _path(location).as_uri()
