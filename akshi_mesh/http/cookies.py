"""The cookies that servers set during the redirects of one page request."""

import re
from typing import Final

from akshi_mesh.http.client import Headers
from sandbox.rules.endpoint import Url

HEADER_CHARS_MAX: Final = 8_000  # many servers refuse more than 8 KiB of headers
COOKIES_MAX: Final = 50  # per response, the minimum of RFC 6265 §6.1
# NAME=VALUE in printable ASCII. The name contains neither a space nor "=".
_PAIR: Final = re.compile(r"(?P<name>[\x21-\x3c\x3e-\x7e]+)=[\x20-\x7e]*")


class CookieJar:
    """Returns each cookie only to the origin that set it.

    A jar lasts for one request, so attributes such as Domain, Path and Expires are ignored.
    """

    def __init__(self) -> None:
        self._pairs: dict[str, dict[str, str]] = {}  # by origin and name

    def store(self, url: Url, headers: Headers) -> None:
        """Store the cookies in a response from `url`, unless they are invalid or over a limit."""
        pairs = self._pairs.setdefault(url.origin, {})
        cookies = [value for name, value in headers if name.lower() == "set-cookie"]
        for cookie in cookies[:COOKIES_MAX]:
            pair = cookie.partition(";")[0].strip()  # the attributes follow the first ";"
            if match := _PAIR.fullmatch(pair):
                updated = pairs | {match["name"]: pair}
                if len("; ".join(updated.values())) <= HEADER_CHARS_MAX:
                    pairs[match["name"]] = pair

    def headers_for(self, url: Url) -> tuple[tuple[str, str], ...]:
        """Return the Cookie header for a request to `url`, if there is one."""
        pairs = self._pairs.get(url.origin)
        return (("Cookie", "; ".join(pairs.values())),) if pairs else ()
