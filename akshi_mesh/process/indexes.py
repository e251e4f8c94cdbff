"""Find the package indexes that the owner's own installers use, and the rules that these need.

The installers name their indexes. Each index is then asked for one well-known package, because its
files often lie on a second host, which only its pages name. The public indexes of cargo, Go and
Maven are known, and not asked.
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
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import INDEX_METHODS, EndpointRule, Url, why_not_public
from sandbox.runtimes.native.tool_settings import CARGO_MIRROR, MAVEN_MIRROR

WAY_OUT: Final = (
    "a package index is a way out: the agent can write your code into the names that it asks for,"
    " and runs what it installs"
)
_FETCH_S: Final = 10.0
_PAGE_BYTES_MAX: Final = 1 << 20  # the first files are enough
_HOPS_MAX: Final = 4
# Of packages that every mirror has: a page that names a file, or a file.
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
# Public indexes, with the places of their files.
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
    """What an agent needs to install packages as its owner does.

    Attributes:
        rules: for `[agents.endpoints] allowed`.
        environment: the variables that lead the installers in the jail to these indexes.
        notes: for the owner, about what was left out or could not be checked.
    """

    rules: list[EndpointRule] = field(default_factory=list)
    environment: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    @property
    def scopes(self) -> list[str]:
        """The lines for `[agents.labels] allow`, without which each download would ask."""
        origins = (Url(rule.scheme, rule.host, rule.port).origin for rule in self.rules)
        return [f"{method} {one}" for one in dict.fromkeys(origins) for method in INDEX_METHODS]


def find_indexes() -> Indexes:
    """Ask the owner's installers and their indexes. Blocks for seconds; raises nothing."""
    found = Indexes()
    with tempfile.TemporaryDirectory() as name:
        empty = Path(name)
        python = settings.of_pip(empty) or settings.of_uv(empty)
        named = {"pip": python, "npm": settings.of_npm(empty)}
        go = settings.go_variables(empty)
    for installer, texts in named.items():
        if not texts:
            found.notes.append(f"no {installer} here names an index, so the agent gets none for it")
        urls = [url for text in texts if (url := _add(found, installer, text))]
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
    """Add the proxies of Go's modules, and the database of their checksums."""
    texts = [one.strip() for one in re.split("[,|]", variables.get("GOPROXY", ""))]
    texts = [one if "://" in one else f"https://{one}" for one in texts if "." in one or ":" in one]
    if not (urls := [url for text in texts if (url := _add(found, "go", text))]):
        found.notes.append("the agent gets no index for go: GOPROXY names no proxy that it can use")
        return
    # Without `direct`: git posts its requests, and an index is only read.
    found.environment["GOPROXY"] = ",".join(str(url).rstrip("/") for url in urls)
    if "GONOSUMDB" in variables:
        found.environment["GONOSUMDB"] = variables["GONOSUMDB"]
    sums = variables.get("GOSUMDB", _GO_SUMS)
    if sums == _GO_SUMS:
        _add(found, "go", f"https://{sums}")
    elif sums == "off":
        found.environment["GOSUMDB"] = sums
    else:
        found.notes.append(
            "go checks modules with a GOSUMDB of yours, which the agent does not get"
        )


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
    """Add the rules of one index; return its URL, or None if an agent cannot use it."""
    bare = _USER.sub("://", text, count=1)
    try:
        index = Url.parse(bare)
    except MalformedInput as malformed:
        shown = bare if "@" not in bare else "an index"  # it may hold a password
        found.notes.append(f"{installer} uses {shown}, which is left out: {malformed.why}")
        return None
    index = replace(index, path=index.path.rstrip("/") + "/", query="")
    if bare != text:
        found.notes.append(
            f"{index} has a login, which the agent does not get; the node can add it as a secret"
        )
    if str(index) in _KNOWN:
        known = [EndpointRule.parse(f"index {one}") for one in (str(index), *_KNOWN[str(index)])]
        found.rules += [rule for rule in known if rule not in found.rules]
        return index
    is_private = _is_private(index.host)
    rules = {index.origin: _rule(index, index.path, is_private=is_private)}
    try:
        for url in _places(index, _SAMPLES[installer], is_private=is_private):
            path = os.path.commonpath((index.path, url.path)) if url.origin == index.origin else "/"
            if url.origin not in rules or not rules[url.origin].covers(url, "GET"):
                rules[url.origin] = _rule(url, path, is_private=_is_private(url.host))
    except (
        OSError,
        ValueError,
        http.client.HTTPException,
        MalformedInput,
        RecursionError,
    ) as failure:
        found.notes.append(
            f"{index} does not say where its files are ({type(failure).__name__});"
            " if the agent is refused another host, allow that as an index, too"
        )
    found.rules += [rule for rule in rules.values() if rule not in found.rules]
    return index


def _rule(url: Url, path: str, *, is_private: bool) -> EndpointRule:
    prefix = path.rstrip("/") or "/"
    return EndpointRule(
        url.host, url.scheme, url.port, prefix, INDEX_METHODS, is_private, is_index=True
    )


def _places(index: Url, sample: str, *, is_private: bool) -> Iterator[Url]:
    """Yield the URLs on the way to a file of `sample`. A public index leads to no private host."""
    url = Url.parse(f"{index}{sample}")
    method = "HEAD" if sample.endswith((".zip", ".jar")) else "GET"
    for _ in range(2 * _HOPS_MAX):
        if _is_private(url.host) and not is_private:
            raise ValueError("a private host")
        yield url
        location, page = _fetched(url, method)
        if not location and method == "HEAD":
            return
        if not location:
            location = _crate_in(page) if sample == _SAMPLES["cargo"] else _archive_in(page)
            method = "HEAD"
        if not location:
            raise ValueError("no file")
        url = Url.parse(urljoin(str(url), location))


def _archive_in(page: str) -> str:
    """Return the last link to an archive in a page of pip or npm, or nothing."""
    links = (html.unescape(one) for one in reversed(_FILE.findall(page)))
    return next((one for one in links if one.partition("?")[0].endswith(_ARCHIVES)), "")


def _crate_in(config: str) -> str:
    """Return the URL of a crate by the `config.json` of a registry, or nothing."""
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


def _fetched(url: Url, method: str) -> tuple[str, str]:
    """Return where `url` redirects to, or its text. This uses the proxy of the owner's pip."""
    request = urllib.request.Request(str(url), method=method)  # noqa: S310 - `Url` is http or https
    try:
        with urllib.request.build_opener(_NoRedirects).open(request, timeout=_FETCH_S) as answer:
            return "", answer.read(_PAGE_BYTES_MAX).decode(errors="replace")
    except urllib.error.HTTPError as refusal:
        with refusal:  # a signed URL of a file is often valid only for GET
            return refusal.headers.get("location", ""), ""


def _is_private(host: str) -> bool:
    try:
        addresses = {str(one[4][0]) for one in socket.getaddrinfo(host, None)}
    except OSError:  # perhaps only a proxy knows the name
        return False
    return any(why_not_public(ip_address(one)) for one in addresses)
