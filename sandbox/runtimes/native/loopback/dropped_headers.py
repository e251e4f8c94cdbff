"""Handle the request headers that the proxy drops although a program sent them on purpose.

A dropped credential looks like a server's refusal, so the agent's log says what happened.

boto3 and `huggingface_hub` give each request a random ID for tracing. The gate rates an unknown
header as high risk, so every request would wait for approval. The ID also changes the call's hash,
so a task could not be replayed after a restart. The IDs are therefore removed here, before the host
call is made. boto3's `x-amz-checksum-mode` stays, and is rated, because a download would not be
verified without it.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from sandbox.runtimes.native.loopback.server import WebRequest

_TRACING: Final = frozenset(
    {"amz-sdk-invocation-id", "amz-sdk-request", "x-amzn-trace-id", "x-hf-download-counter"}
)
_BOTO_CLIENTS: Final = ("Boto3/", "Botocore/")
_BOTO_FEATURES: Final = "m/"  # starts a word of the User-Agent, as in m/Z,D,b
# The additional options of `secrets set` for each credential header.
_OPTIONS: Final = {"Authorization": "", "Cookie": " --header Cookie --format '{}'"}


def without_tracing(request: WebRequest) -> WebRequest:
    """Return `request` without its tracing headers, and with the same User-Agent in each run."""
    headers = tuple(
        (name, _with_sorted_features(value) if name == "user-agent" else value)
        for name, value in request.headers
        if name not in _TRACING
    )
    return replace(request, headers=headers)


def _with_sorted_features(client: str) -> str:
    """Sort boto3's list of features, which it writes in the order of a `set`.

    >>> _with_sorted_features("Boto3/1.45 m/b,Z,D os/linux")
    'Boto3/1.45 m/D,Z,b os/linux'
    """
    if not client.startswith(_BOTO_CLIENTS):
        return client
    words = client.split(" ")
    for at, word in enumerate(words):
        if word.startswith(_BOTO_FEATURES):
            features = word.removeprefix(_BOTO_FEATURES).split(",")
            words[at] = _BOTO_FEATURES + ",".join(sorted(features))
    return " ".join(words)


class DroppedCredentials:
    """Warns of each credential header once, until `agent` is loaded again."""

    def __init__(self, agent: str) -> None:
        self._agent = agent
        self._unreported = dict(_OPTIONS)

    def report(self, request: WebRequest, warn: Callable[[str], None]) -> None:
        """Call `warn` for the credential headers of `request`. Their values are never logged."""
        names = {name for name, _ in request.headers}
        for header in [header for header in self._unreported if header.lower() in names]:
            options = f"--agent {self._agent}{self._unreported.pop(header)}"
            warn(
                f"the node drops the header {header} from the agent's requests, and sends a "
                "stored secret instead, if there is one; to store it, run "
                f"`akshi-node secrets set NAME --endpoint URL` with {options}"
            )
