"""A substitute for a version of linkify-it-py that behaves differently."""

from contextlib import contextmanager
from unittest.mock import patch

from linkify_it import LinkifyIt

from sandbox.rules import links


@contextmanager
def detector(finds_link):
    """Make linkify-it-py answer with `finds_link(text)`, and the guard test it again."""
    links.detector_fault.cache_clear()
    try:
        with patch.object(LinkifyIt, "test", staticmethod(finds_link)):
            yield
    finally:
        links.detector_fault.cache_clear()
