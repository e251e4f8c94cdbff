"""A client's model request in its original API format.

It accompanies the `Prompt` translated from it. A route with the same API receives this request
(passthrough), and any other route receives the prompt. Only the node creates these, in
`sandbox.models.passed_requests`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from sandbox.formats.request_size import RequestSize

ModelApi = Literal["chat", "responses", "messages"]


@dataclass(frozen=True, slots=True)
class PassedRequest:
    """An API client's model request, sanitized so that it can be forwarded without translation.

    Attributes:
        left_out: The names of the fields, tools and betas that were removed.
        max_tokens: The requested output limit, if any.
        size: An upper bound on the input tokens.
        cache_percent: The price of a prompt cache write, as a percentage of the input price, or 0
            if the request has no cache breakpoints.
        texts: All keys, values and base64 images, for secret scanning.
        fields: The keys used to look up the request's risk tier in the `[risk]` table.
        shown: The text to show in an approval request.
        sha256: The hash of the body, with each image replaced by its own hash.
        is_long: Processing the whole body would block the event loop.
        unabridged: The text that `shown` summarizes, or empty if `shown` is complete.
    """

    api: ModelApi
    body: Mapping[str, Any]
    headers: Mapping[str, str]
    left_out: tuple[str, ...]
    max_tokens: int | None
    size: RequestSize
    cache_percent: int
    texts: tuple[bytes, ...]
    fields: tuple[str, ...]
    shown: str
    sha256: str
    is_long: bool
    unabridged: str = ""


@dataclass(slots=True, eq=False)
class Original:
    """A client's original model request, and the state of its response in progress.

    Attributes:
        passed: The passthrough request, or None if only the translated prompt may be sent.
        route: The requested route, or None for the default.
        problem: Why the request cannot be translated, or empty.
        restrictions: Fields that restrict where the request goes. Sent with either form.
        lowered_to: The output limit, if it was lowered below the requested one.
        is_relayed: Whether the stream carries the provider's raw events instead of only the
            response text.
        last_events: The final stream events. Clients disconnect on receiving them, so they are
            withheld until the cost is recorded.
    """

    passed: PassedRequest | None
    route: str | None
    problem: str = ""
    restrictions: Mapping[str, Any] = field(default_factory=dict)
    lowered_to: int | None = None
    is_relayed: bool = False
    last_events: list[str] = field(default_factory=list)
