"""The keys in a channel's store keep their format, so that old messages can still be answered."""

from hashlib import sha256

from akshi_mesh.assistant.channels.keys import MessageKey, changes_key, post_key
from akshi_mesh.assistant.channels.outcomes import ShownRequests


def test_changes_key_says_whether_it_is_undoable():
    assert changes_key("ab", 3, is_undoable=True) == "changes ab to-3 undoable"
    assert changes_key("ab", 3, is_undoable=False) == "changes ab to-3"


def test_post_key_says_whether_it_is_detached():
    assert post_key(b"\xab", 1, is_detached=True) == "post ab 1 detached"
    assert MessageKey.parse("post ab 1 detached").is_detached
    assert not MessageKey.parse("post ab 1").is_detached


def test_shown_requests_keep_their_stored_form_and_token():
    stored = "did:key:a/apr-1 0a\ndid:key:a/apr-2 0b"
    requests = ShownRequests.parse(stored)
    assert str(requests) == stored
    assert requests.token == sha256(stored.encode()).hexdigest()[:32]
