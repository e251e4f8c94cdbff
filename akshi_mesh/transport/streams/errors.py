"""The errors of streams."""

import trio

from identity.errors import AkshiError


class StreamReset(AkshiError, trio.BrokenResourceError):
    """A stream ended early. The peer may have acted on the data that was sent."""


class StreamRefused(StreamReset):
    """A stream could not be opened, or its service ended it without reading any data."""
