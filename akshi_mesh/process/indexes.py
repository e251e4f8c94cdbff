"""Detect the package indexes that the owner uses, and derive endpoint rules for them.

The index URLs come from the installers' settings. Each index is then probed for one well-known
package, because downloads are often served from a second host. The public indexes for cargo, Go and
Maven are hard-coded, so only their host names are resolved.
"""

import html
import http.client
import json
import os
import re
import socket
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urljoin

from akshi_mesh.process import installer_settings as settings
from akshi_mesh.process.toolchains import HostToolchain, find_toolchains
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import INDEX_METHODS, EndpointRule, Url, why_not_public
from sandbox.runtimes.native.tool_settings import CARGO_MIRROR, MAVEN_MIRROR

WAY_OUT: Final = (
    "a package index is an exfiltration channel: the agent can encode your code in the package "
    "names that it requests, and it runs what it installs"
)
_FETCH_S: Final = 10.0
_PAGE_BYTES_MAX: Final = 1 << 20  # the first files are enough
_HOPS_MAX: Final = 4
# The page or file to probe, for a package that every mirror has.
_SAMPLES: Final = {
    "pip": "pip/",
    "npm": "ms",
    "cargo": "config.json",
    "go": "golang.org/x/text/@v/v0.3.0.zip",
    "mvn": "junit/junit/4.13.2/junit-4.13.2.jar",
}
# The markers in `dl` of a registry of cargo, for the crate itoa (The Cargo Book, "Registry Index").
_CRATE: Final = {"crate": "itoa", "version": "1.0.1", "prefix": "it/oa", "lowerprefix": "it/oa"}
_GO_SUMS: Final = "sum.golang.org"
# Public indexes, and the additional locations that serve their downloads.
_KNOWN: Final = {
    settings.CRATES_IO: ("static.crates.io/crates",),
    settings.MAVEN_CENTRAL: (),
    "https://proxy.golang.org/": ("storage.googleapis.com/proxy-golang-org-prod",),  # large modules
    f"https://{_GO_SUMS}/": (),
}
_FILE: Final = re.compile(r'(?:href=|"tarball": ?)"([^"#]{1,2000})[#"]')
_ARCHIVES: Final = (".whl", ".tar.gz", ".tgz")
_USER: Final = re.compile(r"://[^/@]{0,2000}@")


@dataclass(slots=True)
class Indexes:
    """The settings that let an agent use the owner's package indexes, such as a PyPI mirror."""

    rules: list[EndpointRule] = field(default_factory=list)  # for `[agents.endpoints] allowed`
    environment: dict[str, str] = field(default_factory=dict)  # points installers at the indexes
    notes: list[str] = field(default_factory=list)  # about skipped or unreachable indexes
    toolchains: list[HostToolchain] = field(default_factory=list)
    toolchain_notes: list[str] = field(default_factory=list)  # about unusable toolchains

    @property
    def scopes(self) -> list[str]:
        """The rules for `[agents.labels] allow` that let downloads proceed without approval."""
        origins = (Url(rule.scheme, rule.host, rule.port).origin for rule in self.rules)
        return [
            f"{method} {origin}" for origin in dict.fromkeys(origins) for method in INDEX_METHODS
        ]


def find_indexes() -> Indexes:
    """Detect and probe the package indexes that this user's pip, npm, Cargo, Go and Maven use.

    This can block for several seconds. Failures are reported in the result's `notes`.
    """
    found = Indexes()
    with tempfile.TemporaryDirectory() as name:
        empty = Path(name)
        python = settings.of_pip(empty) or settings.of_uv(empty)
        named = {"pip": python, "npm": settings.of_npm(empty)}
        go = settings.go_variables(empty)
        found.toolchains, found.toolchain_notes = find_toolchains(empty)
    for installer, texts in named.items():
        if not texts:
            found.notes.append(
                f"found no {installer} index on this machine, so the agent gets none"
            )
        urls = _add_all(found, installer, texts)
        if urls and installer == "npm":
            found.environment["NPM_CONFIG_REGISTRY"] = str(urls[0])
        elif urls:
            found.environment |= _for_python(urls)
    for installer, read, variable in (
        ("cargo", settings.of_cargo, CARGO_MIRROR),
        ("mvn", settings.of_maven, MAVEN_MIRROR),
    ):
        try:
            for text in read():
                if (url := _add(found, installer, text)) and str(url) not in _KNOWN:
                    found.environment[variable] = str(url)
        except settings.UnusableSettings as unusable:
            found.notes.append(f"the agent gets no index for {installer}: {unusable}")
    if go:
        _add_go(found, go)
    return found


def _add_go(found: Indexes, variables: dict[str, str]) -> None:
    """Add Go's module proxies and checksum database to `found`."""
    texts = [text.strip() for text in re.split("[,|]", variables.get("GOPROXY", ""))]
    texts = [
        text if "://" in text else f"https://{text}" for text in texts if "." in text or ":" in text
    ]
    urls = _add_all(found, "go", texts)
    if not urls:
        found.notes.append("the agent gets no index for go: GOPROXY lists no usable proxy")
        return
    # Omit `direct`: it uses git, which needs POST, and index rules only allow reads.
    found.environment["GOPROXY"] = ",".join(str(url).rstrip("/") for url in urls)
    if "GONOSUMDB" in variables:
        found.environment["GONOSUMDB"] = variables["GONOSUMDB"]
    sums = variables.get("GOSUMDB", _GO_SUMS)
    if sums == _GO_SUMS:
        _add(found, "go", f"https://{sums}")
    elif sums == "off":
        found.environment["GOSUMDB"] = sums
    else:
        found.notes.append("your custom GOSUMDB setting for go is not passed to the agent")


def _add_all(found: Indexes, installer: str, texts: Sequence[str]) -> list[Url]:
    """Add rules to `found` that allow the package indexes at the URLs `texts`.

    Return the parsed URLs of the indexes that an agent can use.
    """
    urls = [_add(found, installer, text) for text in texts]
    return [url for url in urls if url is not None]


def _for_python(urls: Sequence[Url]) -> dict[str, str]:
    first, *more = map(str, urls)
    plain = [url.origin.removeprefix("http://") for url in urls if url.scheme == "http"]
    variables = {
        **dict.fromkeys(("PIP_INDEX_URL", "UV_DEFAULT_INDEX"), first),
        **dict.fromkeys(("PIP_EXTRA_INDEX_URL", "UV_EXTRA_INDEX_URL"), " ".join(more)),
        "PIP_TRUSTED_HOST": " ".join(plain),
    }
    return {name: value for name, value in variables.items() if value}


def _add(found: Indexes, installer: str, text: str) -> Url | None:
    """Add rules to `found` that allow the package index at the URL `text`.

    Return the parsed URL, or None if an agent cannot use the index.
    """
    bare = _USER.sub("://", text, count=1)
    try:
        index = Url.parse(bare)
    except MalformedInput as malformed:
        shown = bare if "@" not in bare else "an index"  # it may hold a password
        found.notes.append(f"skipped {shown}, which {installer} uses: {malformed.why}")
        return None
    index = replace(index, path=index.path.rstrip("/") + "/", query="")
    if bare != text:
        found.notes.append(
            f"the credentials for {index} are not passed to the agent; store them as a "
            "secret so that the node can add them"
        )
    if str(index) in _KNOWN:
        known = [EndpointRule.parse(f"index {url}") for url in (str(index), *_KNOWN[str(index)])]
        # A transparent package cache gives these public names a private address.
        known = [replace(rule, is_private=is_private_host(rule.host)) for rule in known]
        found.rules += [rule for rule in known if rule not in found.rules]
        return index
    is_private = is_private_host(index.host)
    rules = {index.origin: _rule(index, index.path, is_private=is_private)}
    try:
        for url in _download_urls(index, _SAMPLES[installer], is_private=is_private):
            path = os.path.commonpath((index.path, url.path)) if url.origin == index.origin else "/"
            if url.origin not in rules or not rules[url.origin].covers(url, "GET"):
                rules[url.origin] = _rule(url, path, is_private=is_private_host(url.host))
    except (
        OSError,
        ValueError,
        http.client.HTTPException,
        MalformedInput,
        RecursionError,
    ) as failure:
        found.notes.append(
            f"could not find the download host of {index} ({type(failure).__name__}); if the "
            "agent is denied access to another host, allow that host as an index too"
        )
    found.rules += [rule for rule in rules.values() if rule not in found.rules]
    return index


def _rule(url: Url, path: str, *, is_private: bool) -> EndpointRule:
    prefix = path.rstrip("/") or "/"
    return EndpointRule(
        url.host, url.scheme, url.port, prefix, INDEX_METHODS, is_private, is_index=True
    )


def _download_urls(index: Url, sample: str, *, is_private: bool) -> Iterator[Url]:
    """Yield each URL that is visited to download a test package from the package index `index`.

    `sample` is the test package's path in the index, and `is_private` is whether the index has a
    private address. Raises ValueError if a public index points to a private host, or lists no file
    for the package.
    """
    url = Url.parse(f"{index}{sample}")
    method = "HEAD" if sample.endswith((".zip", ".jar")) else "GET"
    for _ in range(2 * _HOPS_MAX):
        if is_private_host(url.host) and not is_private:
            raise ValueError("a public package index points to a private host")
        yield url
        location, page = _fetch(url, method)
        if not location and method == "HEAD":
            return
        if not location:
            location = _crate_in(page) if sample == _SAMPLES["cargo"] else _archive_in(page)
            method = "HEAD"
        if not location:
            raise ValueError("the package index lists no file for the sample package")
        url = Url.parse(urljoin(str(url), location))


def _archive_in(page: str) -> str:
    """Return the last archive link on a pip or npm index page, or an empty string."""
    links = (html.unescape(link) for link in reversed(_FILE.findall(page)))
    return next((link for link in links if link.partition("?")[0].endswith(_ARCHIVES)), "")


def _crate_in(config: str) -> str:
    """Return a test download URL, built from a Cargo registry's `config.json`, or ""."""
    match json.loads(config):
        case {"dl": str(url)}:
            url = url if "{" in url else url.rstrip("/") + "/{crate}/{version}/download"
            for marker, value in _CRATE.items():
                url = url.replace(f"{{{marker}}}", value)
            return url
        case _:
            return ""


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_arguments: object, **_named: object) -> None:
        return None


def _fetch(url: Url, method: str) -> tuple[str, str]:
    """Fetch `url` using the system's proxy settings, and return (redirect target, body)."""
    request = urllib.request.Request(str(url), method=method)  # noqa: S310 - `Url` is http or https
    try:
        with urllib.request.build_opener(_NoRedirects).open(request, timeout=_FETCH_S) as answer:
            return "", answer.read(_PAGE_BYTES_MAX).decode(errors="replace")
    except urllib.error.HTTPError as refusal:
        with refusal:  # not an error: signed download URLs often reject HEAD
            return refusal.headers.get("location", ""), ""


def is_private_host(host: str) -> bool:
    """Return whether `host` resolves to an address that is not public. This blocks."""
    try:
        addresses = {str(info[4][0]) for info in socket.getaddrinfo(host, None)}
    except OSError:  # the name may only resolve at a proxy
        return False
    return any(why_not_public(ip_address(address)) for address in addresses)
