"""Helpers for tests of streams between linked nodes."""


def greet(node, peer):
    node.links.widen(peer)
