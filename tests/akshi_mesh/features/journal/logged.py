"""Collect the notices that Python clients log. The suite runs without pytest's `caplog`."""

import logging
from contextlib import contextmanager


@contextmanager
def logged_notices():
    """Yield a list, to which each message of the client's logger is appended."""
    messages = []
    handler = logging.Handler()
    handler.emit = lambda record: messages.append(record.getMessage())
    logger = logging.getLogger("akshi_mesh.client")
    logger.addHandler(handler)
    try:
        yield messages
    finally:
        logger.removeHandler(handler)
