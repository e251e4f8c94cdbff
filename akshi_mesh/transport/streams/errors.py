"""The errors of streams."""

import trio

from identity.errors import AkshiError


class StreamReset(AkshiError, trio.BrokenResourceError):
    """A byte stream to a peer was aborted. The peer may already have acted on the data sent."""


class StreamRefused(StreamReset):
    """A byte stream could not be opened, or the peer rejected it before reading any data."""
