"""Record why a coding agent's package downloads were refused, so that its task can show the reason.

The reason is also in the response body, but Maven and other package managers print only the status.
"""

from typing import Final

from sandbox.errors import Fault, FaultCode
from sandbox.runtimes.native.loopback.server import WebRequest

HOSTS_MAX: Final = 8  # per task; the audit log has the rest
# User-Agent prefixes. Other refused requests, such as an agent's telemetry, would only be noise.
_PACKAGE_MANAGERS: Final = (
    *("apache-maven/", "gradle/", "cargo", "rustup/", "go-http-client/"),
    *("pip/", "uv/", "npm/", "pnpm/", "yarn/"),
)


class RefusedDownloads:
    """The package downloads that the node refused during one task.

    `reasons` maps each host name to the error message of its first refused download.
    """

    def __init__(self) -> None:
        self.reasons: dict[str, str] = {}

    def record(self, request: WebRequest, fault: Fault, *, is_index: bool) -> None:
        """Record `fault` if `request` went to a package index or came from a package manager."""
        client = dict(request.headers).get("user-agent", "").lower()
        is_download = is_index or (request.method == "GET" and client.startswith(_PACKAGE_MANAGERS))
        if is_download and fault.code != FaultCode.CANCELLED and len(self.reasons) < HOSTS_MAX:
            self.reasons.setdefault(request.host, fault.why)
