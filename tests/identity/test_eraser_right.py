"""Only the trust entry of one node can permit erasing the records of one journal."""

import pytest

from identity.errors import Malformed
from identity.trust import Right, TagLine

ERASER = "eraser:notes"


def test_wildcard_grant_invitation_and_fleet_tag_cannot_have_the_permission():
    for text in ("eraser:*", "eraser:note*"):
        with pytest.raises(Malformed, match="wildcard"):
            Right.parse(text)
    with pytest.raises(Malformed, match="grant or invitation"):
        Right.parse_portable(ERASER)
    with pytest.raises(Malformed, match="tag"):
        TagLine("office", frozenset([Right.parse(ERASER)]))
