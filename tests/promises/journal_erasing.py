"""Plant a secret in a journal of real nodes, and search their files for it."""

import secrets
from contextlib import suppress

from akshi_mesh.features.journal import operations
from tests.promises import world


def new_secret():
    return f"zq{secrets.token_hex(8)}"


def files_with(node, secret, entry_id=None):
    """Return the names of the node's files that have `secret`, or the ID of its entry."""
    # The keyword index omits the prefix that a word shares with the previous one.
    wanted = [secret[6:].encode()]
    if entry_id:
        wanted += [entry_id.encode(), bytes.fromhex(entry_id)]
    found = set()
    for path in node.home.rglob("*"):
        with suppress(FileNotFoundError):
            data = path.read_bytes() if path.is_file() else b""
            if any(part in data for part in wanted):
                found.add(path.name)
    return found


def wait_purged(node, secret, entry_id=None):
    try:
        world.wait_until(lambda: not files_with(node, secret, entry_id), "purge")
    finally:
        assert files_with(node, secret, entry_id) == set(), node.name


def write(node, journal, *texts, tag=""):
    return node.process.client.call(operations.append_batch, journal, texts, tag=tag)["ids"]


def texts(node, journal, **filters):
    return [entry["text"] for entry in node.process.client.read(journal, **filters)]


def wait_texts(node, journal, expected):
    world.wait_until(lambda: texts(node, journal) == expected, f"{expected} on {node.name}")


def states(node, journal, *entries):
    report = node.process.client.call(operations.erasure, journal, entries)
    return {peer.name: peer.state for peer in report.peers}
