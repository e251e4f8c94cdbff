"""Misspelled names in [agents.labels] entries are reported, and valid names are not."""

import pytest

from akshi_mesh.commands.agents.label_names import KnownNames

KNOWN = KnownNames("clerk", {"mail": ["send_email"], "unseen": []}, ["laptop"])


@pytest.mark.parametrize(
    ("entry", "why"),
    [
        ("call-tool mial/send_email", "clerk has no server 'mial'; did you mean 'mail'?"),
        ("call-tool mail/post to a/b", "mail has no tool 'post'"),
        ("peer:lpatop", "this node has no peer 'lpatop'; did you mean 'laptop'?"),
        ("client:bob/editor", "this node has no peer 'bob'"),
        ("send bob/reader", "this node has no peer 'bob'"),
        ("call-tool mail/send_email to *", ""),
        ("call-tool unseen/any", ""),
        *((entry, "") for entry in ("peer:laptop", "peer:did:key:z6Mk", "client:self/editor")),
        *((entry, "") for entry in ("send @gpu/reader", "append", "GET https://a.example")),
    ],
)
def test_why_unknown_explains_only_unknown_servers_tools_and_peers(entry, why):
    assert KNOWN.why_unknown(entry) == why


def test_any_peer_name_is_accepted_in_a_fleet():
    assert not KnownNames("clerk", {}, None).why_unknown("peer:bob")
