"""Check the Host header of the first HTTP request on a forwarded connection. No I/O.

Browsers send a host's cookies to all of its ports, so a request for the dashboard's host name would
hand the dashboard's session to the agent. And with DNS rebinding, any website could read the
forwarded port under its own name. A browser uses a plain HTTP connection for one host only, so
later requests need no check. Other protocols pass unchanged.
"""

import re
from collections.abc import Callable
from typing import Final

HEAD_BYTES_MAX: Final = 256 << 10  # servers accept a quarter of this at most
LOOPBACK_NAMES: Final = ("localhost", "127.0.0.1", "[::1]")
# A page can choose any token as its method, including one that is longer than the first read.
_REQUEST_START: Final = re.compile(rb"[\w!#$%&'*+.^`|~-]{1,255} /|[\w!#$%&'*+.^`|~-]{256}")


class HostCheck:
    """Checks the Host header of the first HTTP request on a connection to a forwarded port.

    Attributes:
        refusal: the reason why the connection was rejected, or an empty string.
    """

    def __init__(self, is_reserved: Callable[[str], bool]) -> None:
        self.refusal = ""
        self._is_reserved = is_reserved
        self._held = b""
        self._has_passed = False

    def __call__(self, data: bytes) -> bytes:
        """Return the bytes that may be forwarded now, or raise ConnectionAbortedError."""
        if self._has_passed:
            return data
        data = self._held + data
        if _may_be_http(data):
            head, is_complete, _ = data.replace(b"\r\n", b"\n").partition(b"\n\n")
            if len(head) > HEAD_BYTES_MAX:
                self._refuse(f"rejected a request with more than {HEAD_BYTES_MAX} bytes of headers")
            if not is_complete:
                self._held = data
                return b""
            self._check(head.decode("latin-1").lower())
        self._held = b""
        self._has_passed = True
        return data

    def _check(self, head: str) -> None:
        _, has_host, rest = head.partition("\nhost:")
        if not has_host:  # not a browser
            return
        host = rest.partition("\n")[0].strip()
        if ":" in host and not host.endswith("]"):
            host = host.rpartition(":")[0]
        if self._is_reserved(host):
            self._refuse("rejected a request that used the dashboard's host name")
        if host not in LOOPBACK_NAMES and not host.endswith(".localhost"):
            self._refuse(f"rejected a request for {host[:80]!r}, which is not a loopback name")

    def _refuse(self, why: str) -> None:
        self.refusal = why
        raise ConnectionAbortedError(why)


def _may_be_http(data: bytes) -> bool:
    line, is_complete, _ = data.partition(b"\n")
    return bool(_REQUEST_START.match(line)) and (not is_complete or b" HTTP/1." in line)
