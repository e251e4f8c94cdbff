"""Strict URL parsing, endpoint allow rules, and the public IP address check that prevents SSRF.

The check and the connection use the same parsed URL, so they cannot disagree. Every URL has one
canonical form, and ambiguous URLs are rejected rather than repaired.

    private redirects GET,POST http://*.example.com:8080/v1
    ───┬─── ────┬──── ────┬─── ───┬── ──────┬────── ─┬─ ─┬─
    only the host is required; defaults: https, its port, any path, any method

For a read-only package index, `index` replaces the list of methods. The rule `public web` allows
GET and HEAD to any public address, with redirects.

An agent with internet access must not reach its own host, the local network or a cloud metadata
service, however the address is written. Sources: IANA IPv4 and IPv6 Special-Purpose Address
Registries, RFC 6890, RFC 6052, RFC 8215.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import ClassVar, Final, Self
from urllib.parse import unquote_to_bytes

from sandbox.errors import MalformedInput
from sandbox.fingerprint import HASHED_IF_SET

URL_CHARS_MAX = 4_096  # twice the common limit of browsers and proxies
HOST_CHARS_MAX = 253  # RFC 1035 §2.3.4, without the final dot
METHODS: Final = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT")
INDEX_METHODS: Final = ("GET", "HEAD")
_WEB_TEXT: Final = "public web"
_ANY_HOST: Final = "*"
_LOCALHOST: Final = "localhost"
PORTS: Final = {"http": 80, "https": 443}

Address = IPv4Address | IPv6Address

_URL = re.compile(
    r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#]*)((?:/[^?#]*)?)(?:\?([^#]*))?(#.*)?", re.DOTALL
)
_AUTHORITY = re.compile(r"(\[[^\[\]]*\]|[^:\[\]]*)(?::([0-9]*))?")
_PORT = re.compile(r"[1-9][0-9]{0,4}")
_LABEL = re.compile(r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?")
# Strings that inet_aton, and so many libraries, read as an IPv4 address or a part of one: WHATWG
# URL §3.5.
_NUMBER = re.compile(r"[0-9]+|0x[0-9a-f]*")
_PATH = re.compile(r"(?:/(?:[A-Za-z0-9._~!$&'()*+,;=:@-]|%[0-9A-Fa-f]{2})*)+")
_QUERY = re.compile(r"(?:[A-Za-z0-9._~!$&'()*+,;=:@/?\[\]-]|%[0-9A-Fa-f]{2})*")
_ENCODED = re.compile(r"%[0-9A-Fa-f]{2}")
_UNSAFE_CHARS = re.compile(r"[\x00-\x20\x7f\\]")
_UNSEEN = re.compile(r"[\x00-\x1f\x7f/\\]")  # characters that a decoded segment may not contain
# An npm scoped package name, the only segment that may contain an encoded slash. Even if a server
# splits it in two, the path stays under the allowed prefix.
_SCOPED_NAME = re.compile(r"@[A-Za-z0-9_-][A-Za-z0-9._-]*/[A-Za-z0-9_-][A-Za-z0-9._-]*")


@dataclass(frozen=True, slots=True)
class Url:
    """An http or https URL in canonical form.

    >>> str(Url.parse("HTTPS://API.example.com.:443/v1?q=1"))
    'https://api.example.com/v1?q=1'

    Attributes:
        host: a lowercase ASCII (Punycode) host name without a trailing dot, or an IP address
            without brackets.
        path: the percent-encoded path as it is sent, starting with a slash.
        query: without the question mark; empty if there is none.
    """

    scheme: str
    host: str
    port: int
    path: str = "/"
    query: str = ""
    allows_double_encoding: ClassVar[bool] = False

    def __post_init__(self) -> None:
        if self.scheme not in PORTS:
            raise MalformedInput("expected http or https", what="url", text=str(self))
        if why := _host_problem(self.host):
            raise MalformedInput(why, what="url", text=str(self))
        if not 1 <= self.port <= 65_535:
            raise MalformedInput("expected a port from 1 to 65535", what="url", text=str(self))
        if why := _path_problem(self.path, self.allows_double_encoding):
            raise MalformedInput(why, what="url", text=str(self))
        if not _QUERY.fullmatch(self.query):
            raise MalformedInput(
                "the query has characters that need %-encoding", what="url", text=str(self)
            )

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an absolute URL.

        Raises:
            MalformedInput: The URL is invalid or ambiguous, for example because it has userinfo,
                a backslash, a non-canonical IP address, `..` or %2f.
        """
        scheme, host, port, path, query = _split(text)
        return cls(scheme, host, PORTS[scheme] if port is None else port, path or "/", query)

    def __str__(self) -> str:
        query = f"?{self.query}" if self.query else ""
        return f"{self.origin}{self.path}{query}"

    @property
    def origin(self) -> str:
        """The URL's scheme, host and non-default port, such as `https://example.org:8443`."""
        port = "" if self.port == PORTS.get(self.scheme) else f":{self.port}"
        return f"{self.scheme}://{self.netloc_host}{port}"

    @property
    def netloc_host(self) -> str:
        """The host as written in a URL and in the Host header."""
        return f"[{self.host}]" if ":" in self.host else self.host

    @property
    def target(self) -> str:
        """Path and query, as in the request line."""
        return f"{self.path}?{self.query}" if self.query else self.path

    @property
    def address(self) -> Address | None:
        """The host as an IP address, or None if it is a name."""
        return _address(self.host)

    @property
    def needs_private(self) -> bool:
        """Whether the host is known not to be public, without resolving it."""
        address = self.address
        return self.host == _LOCALHOST if address is None else bool(why_not_public(address))


class ObjectUrl(Url):
    """The URL of an S3 object, whose key may itself contain escapes, as in `city=New%20York`.

    Endpoint rules cannot judge such a path. `s3_requests.recognize` has to check it.
    """

    __slots__ = ()
    allows_double_encoding = True


@dataclass(frozen=True, slots=True)
class EndpointRule:
    """An entry in `[agents.endpoints] allowed`: an endpoint and its allowed methods.

    >>> rule = EndpointRule.parse("GET api.example.com/v1")
    >>> rule.covers(Url.parse("https://api.example.com/v1/prices"), "GET")
    True
    >>> rule.covers(Url.parse("https://api.example.com/v10"), "GET")
    False

    Attributes:
        host: as in `Url`, or `*.NAME` for all subdomains of NAME, excluding NAME itself. It is
            `*` in the rule `WEB`.
        path: a path prefix that matches whole segments: `/a` covers `/a/b` but not `/ab`.
        is_private: non-public addresses (loopback, private, …) are also allowed.
        follows: redirects are followed; each hop is checked against all rules again.
        is_index: a package index. Its responses are streamed to native agents, at any size.
    """

    host: str
    scheme: str = "https"
    port: int = 443
    path: str = "/"
    methods: tuple[str, ...] = METHODS
    is_private: bool = False
    follows: bool = False
    is_index: bool = field(default=False, metadata=HASHED_IF_SET)

    def __post_init__(self) -> None:
        if self.is_web and self.methods == INDEX_METHODS and self.follows and not self.is_private:
            return
        host = self.host.removeprefix("*.")
        try:
            Url(self.scheme, host, self.port, self.path)
        except MalformedInput as malformed:
            raise MalformedInput(malformed.why, what="endpoint", text=str(self)) from malformed
        if host != self.host and _address(host) is not None:
            raise MalformedInput(
                "a wildcard cannot be used with an IP address", what="endpoint", text=str(self)
            )
        if self.path != "/" and self.path.endswith("/"):
            raise MalformedInput(
                "a path prefix must not end with a slash", what="endpoint", text=str(self)
            )
        if not self.methods or self.methods != tuple(sorted(set(self.methods) & {*METHODS})):
            raise MalformedInput(
                f"expected methods from {', '.join(METHODS)}", what="endpoint", text=str(self)
            )
        if self.is_index and self.methods != INDEX_METHODS:
            raise MalformedInput(
                "a package index only allows GET and HEAD", what="endpoint", text=str(self)
            )

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `[private] [redirects] [GET,POST or index] [http://]host[:port][/path]`.

        The text `public web` yields `WEB`.

        Raises:
            MalformedInput: The rule is invalid.
        """
        if text == _WEB_TEXT:
            return cls(_ANY_HOST, methods=INDEX_METHODS, follows=True)
        *words, place = text.split(" ")
        is_private = bool(words) and words[0] == "private"
        if is_private:
            words = words[1:]
        follows = bool(words) and words[0] == "redirects"
        if follows:
            words = words[1:]
        if len(words) > 1:
            raise MalformedInput(
                "expected methods such as GET,POST and then a host", what="endpoint", text=text
            )
        methods = cls.read_methods(words[0].split(",")) if words else METHODS
        is_index = words == ["index"]
        methods = INDEX_METHODS if is_index else methods
        rule = replace(cls._parse_place(place), methods=methods, is_index=is_index)
        return replace(rule, is_private=is_private, follows=follows)

    @classmethod
    def _parse_place(cls, place: str) -> Self:
        whole = place if "://" in place else f"https://{place}"
        start, _, rest = whole.partition("://")
        try:
            scheme, host, port, path, query = _split(f"{start}://{rest.removeprefix('*.')}")
        except MalformedInput as malformed:
            raise MalformedInput(malformed.why, what="endpoint", text=place) from malformed
        if query or "?" in place:
            raise MalformedInput("a rule cannot have a query string", what="endpoint", text=place)
        return cls(
            f"*.{host}" if rest.startswith("*.") else host,
            scheme,
            PORTS[scheme] if port is None else port,
            path.removesuffix("/") or "/",
        )

    @staticmethod
    def read_methods(words: Iterable[str]) -> tuple[str, ...]:
        """Uppercase, sort and deduplicate HTTP methods. The constructor validates them."""
        return tuple(sorted({word.upper() for word in words}))

    def __str__(self) -> str:
        if self.is_web and self.follows:
            return _WEB_TEXT
        words = ["private"] if self.is_private else []
        if self.follows:
            words.append("redirects")
        if self.methods != METHODS:
            words.append("index" if self.is_index else ",".join(self.methods))
        host = f"[{self.host}]" if ":" in self.host else self.host
        scheme = "" if self.scheme == "https" else f"{self.scheme}://"
        port = "" if self.port == PORTS.get(self.scheme) else f":{self.port}"
        path = "" if self.path == "/" else self.path
        return " ".join([*words, f"{scheme}{host}{port}{path}"])

    @property
    def is_web(self) -> bool:
        """Whether this is the rule `WEB`, which names no host and never sends a secret."""
        return self.host == _ANY_HOST

    @property
    def is_loopback(self) -> bool:
        """Whether the host is `localhost` or a loopback address. No other name counts."""
        address = _address(self.host)
        return self.host == _LOCALHOST if address is None else address.is_loopback

    def includes(self, other: EndpointRule) -> bool:
        """Return whether this rule allows everything that `other` does.

        `redirects` is ignored, because each hop of a redirect must match a rule anyway.
        """
        return (
            self._reaches(other)
            and self.is_private >= other.is_private
            and set(self.methods) >= set(other.methods)
            and self.covers_path(other.path)
        )

    def overlaps(self, other: EndpointRule) -> bool:
        """Return whether some request matches both this rule and `other`."""
        return (
            (self._reaches(other) or other._reaches(self))
            and not set(self.methods).isdisjoint(other.methods)
            and (self.covers_path(other.path) or other.covers_path(self.path))
        )

    def _reaches(self, other: EndpointRule) -> bool:
        if self.is_web:
            return not (other.is_private or other.is_loopback)
        is_same_port = (self.scheme, self.port) == (other.scheme, other.port)
        return is_same_port and self.covers_host(other.host)

    def covers(self, url: Url, method: str) -> bool:
        """Return whether this rule allows a request with `method` to `url`."""
        if self.is_web:  # the addresses of a host name are checked when connecting
            address = url.address
            return method in self.methods and (address is None or not why_not_public(address))
        return (
            url.port == self.port
            and url.scheme == self.scheme
            and method in self.methods
            and self.covers_host(url.host)
            and self.covers_path(url.path)
        )

    def covers_host(self, host: str) -> bool:
        """Return whether `host` is the host of this rule, or a subdomain if the rule has `*`."""
        if self.host.startswith("*."):
            return host.endswith(self.host[1:])  # the suffix begins with a dot, and no host does
        return host == self.host

    def covers_path(self, path: str) -> bool:
        """Return whether the URL path `path` is at or below this rule's path prefix."""
        if self.path == "/":
            return True
        prefix = segments(self.path)
        return segments(path)[: len(prefix)] == prefix


WEB: Final = EndpointRule.parse(_WEB_TEXT)


def named_rules(rules: Iterable[EndpointRule], url: Url, method: str) -> list[EndpointRule]:
    """Return the rules other than `WEB` that allow a request."""
    return [rule for rule in rules if not rule.is_web and rule.covers(url, method)]


@lru_cache(maxsize=1_024)
def segments(path: str) -> tuple[str, ...]:
    """Return the decoded segments of a checked path: `/a/b%20c` is ("a", "b c")."""
    return tuple(unquote_to_bytes(part).decode() for part in path.split("/")[1:])


def _split(text: str) -> tuple[str, str, int | None, str, str]:
    """Split a URL into normalized scheme, host, port, path and query. `Url` validates the parts."""
    if len(text) > URL_CHARS_MAX:
        raise MalformedInput(f"longer than {URL_CHARS_MAX} characters", what="url", text=text)
    if _UNSAFE_CHARS.search(text):
        raise MalformedInput(
            "contains a space, a backslash or a control character", what="url", text=text
        )
    match = _URL.fullmatch(text)
    if match is None:
        raise MalformedInput("expected https://host/path", what="url", text=text)
    scheme, authority, path, query, fragment = match.groups()
    if scheme.lower() not in PORTS:
        raise MalformedInput("expected http or https", what="url", text=text)
    if fragment is not None:
        raise MalformedInput(
            "a fragment is never sent; leave out the # and what follows it", what="url", text=text
        )
    if "@" in authority:
        raise MalformedInput("a URL cannot have a user name", what="url", text=text)
    parts = _AUTHORITY.fullmatch(authority)
    if parts is None:
        raise MalformedInput("expected host or host:port", what="url", text=text)
    host, port = parts.groups()
    if port is not None and not _PORT.fullmatch(port):
        raise MalformedInput(
            "expected a port from 1 to 65535, without leading zeros", what="url", text=text
        )
    return (
        scheme.lower(),
        _normalized_host(host, text),
        None if port is None else int(port),
        path,
        query or "",
    )


def _normalized_host(host: str, text: str) -> str:
    """Normalize a host: lowercase it, apply IDNA, and strip brackets and one trailing dot."""
    if host.startswith("["):
        if ":" not in host:
            raise MalformedInput("expected an IPv6 address in brackets", what="url", text=text)
        return host[1:-1].lower()
    if not host.isascii():
        return _a_labels(host, text)
    host = host.lower()
    # A trailing dot marks a fully qualified name, which all names here are. IP addresses never have
    # one.
    return host[:-1] if host.endswith(".") and not _ends_in_number(host[:-1]) else host


def _a_labels(host: str, text: str) -> str:
    import idna  # half a megabyte of tables that most nodes never need

    small = "".join(map(_lowercase, host))
    try:
        # Encode each label separately: idna treats four characters as a dot.
        labels = [idna.alabel(label).decode() for label in small.removesuffix(".").split(".")]
    except (idna.IDNAError, UnicodeError) as failure:
        raise MalformedInput(
            "the host is not valid under IDNA 2008", what="url", text=text
        ) from failure
    return ".".join(labels).lower()


def _lowercase(letter: str) -> str:
    """Lowercase a letter, but leave look-alikes such as the Kelvin sign unchanged."""
    small = letter.lower()
    return small if small.upper() == letter and small == letter.casefold() else letter


def _ends_in_number(host: str) -> bool:
    return _NUMBER.fullmatch(host.rpartition(".")[2]) is not None


def _host_problem(host: str) -> str | None:
    if ":" in host or _ends_in_number(host):
        return None if _address(host) else "the IP address is not in its canonical form"
    if not host or len(host) > HOST_CHARS_MAX:
        return f"expected a host of 1 to {HOST_CHARS_MAX} characters"
    labels = host.split(".")
    if not all(map(_LABEL.fullmatch, labels)):
        return "not a valid host name"
    if any(label.startswith("xn--") and not _is_a_label(label) for label in labels):
        return "the host is not valid under IDNA 2008"
    return None


@lru_cache(maxsize=256)
def _is_a_label(label: str) -> bool:
    import idna

    try:
        return idna.alabel(idna.ulabel(label)).decode() == label
    except idna.IDNAError, UnicodeError:
        return False


@lru_cache(maxsize=256)
def _address(host: str) -> Address | None:
    """Parse `host` as an IP address in canonical form, or return None.

    IPv4-mapped and scoped IPv6 addresses also yield None.
    """
    if ":" not in host and not _ends_in_number(host):
        return None
    try:
        address = IPv6Address(host) if ":" in host else IPv4Address(host)
    except ValueError:
        return None
    if str(address) != host:
        return None
    # `::ffff:a.b.c.d` is really an IPv4 address, and `%` names one of our interfaces.
    if isinstance(address, IPv6Address) and (address.ipv4_mapped or address.scope_id):
        return None
    return address


@lru_cache(maxsize=1_024)
def _path_problem(path: str, allows_double_encoding: bool) -> str | None:
    if not _PATH.fullmatch(path):
        return "the path has characters that need %-encoding"
    try:
        parts = segments(path)
    except UnicodeDecodeError:
        return "the path is not UTF-8"
    if "%2e" in path.lower():
        return "the path contains an encoded dot"
    for part in parts:
        if _UNSEEN.search(part) and not _SCOPED_NAME.fullmatch(part):
            return "the path contains an encoded slash, backslash or control character"
        if _ENCODED.search(part) and not allows_double_encoding:
            return "the path is percent-encoded twice"
        # Some servers remove parameters before they resolve the path, so `..;x` means `..` to them.
        if part.partition(";")[0] in {".", ".."}:
            return "the path contains a . or .. segment"
    return None


_IPV4: Final = tuple(
    (IPv4Network(network), why)
    for network, why in {
        "0.0.0.0/8": "this network",
        "10.0.0.0/8": "private",
        "100.64.0.0/10": "carrier-grade NAT",
        "127.0.0.0/8": "loopback",
        "168.63.129.16/32": "the host of an Azure machine",
        "169.254.0.0/16": "link-local",
        "172.16.0.0/12": "private",
        "192.0.0.0/24": "reserved for protocols",
        "192.0.2.0/24": "documentation",
        "192.88.99.0/24": "a 6to4 relay",
        "192.168.0.0/16": "private",
        "198.18.0.0/15": "benchmarking",
        "198.51.100.0/24": "documentation",
        "203.0.113.0/24": "documentation",
        "224.0.0.0/4": "multicast",
        "240.0.0.0/4": "reserved",
    }.items()
)
_IPV6: Final = tuple(
    (IPv6Network(network), why)
    for network, why in {
        "::/128": "unspecified",
        "::1/128": "loopback",
        "::ffff:0:0/96": "an IPv4 address in IPv6",
        "::/96": "an IPv4 address in IPv6",
        "64:ff9b::/96": "NAT64",
        "64:ff9b:1::/48": "NAT64",
        "100::/64": "discarded",
        "2001::/32": "Teredo",
        "2001::/23": "reserved for protocols",
        "2001:db8::/32": "documentation",
        "2002::/16": "6to4",
        "3fff::/20": "documentation",
        "fc00::/7": "unique-local",
        "fe80::/10": "link-local",
        "fec0::/10": "site-local",
        "ff00::/8": "multicast",
    }.items()
)
_GLOBAL = IPv6Network("2000::/3")  # the only range that is assigned for global unicast


def why_not_public(address: IPv4Address | IPv6Address) -> str | None:
    """Return the reason why `address` is not public, or None.

    >>> why_not_public(IPv4Address("127.0.0.1"))
    'loopback'
    """
    if isinstance(address, IPv4Address):
        special = next((why for network, why in _IPV4 if address in network), None)
        return special or (None if address.is_global else "not global")
    if address.scope_id is not None:
        return "bound to an interface"
    special = next((why for network, why in _IPV6 if address in network), None)
    return special or (None if address in _GLOBAL and address.is_global else "not global")
