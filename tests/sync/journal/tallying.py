"""Helpers for nodes that exchange tallies."""

from sync.journal.entry import EntryPlace
from sync.journal.link import TallyVerdict
from sync.journal.messages import PolicyChanged, Received, encode, parse
from sync.journal.tallies import ASK_S
from sync.journal.terms import JournalNode
from tests.sync.journal_mesh import Mesh, Node

QUIET_S = ASK_S + 30  # long enough for a tally, even if one has just been requested


def visit(mesh: Mesh, first: Node, second: Node) -> None:
    """Let two nodes sync, and disconnect them again."""
    mesh.connect(first, second)
    mesh.settle(15)
    mesh.cut(first, second)


def bar(mesh: Mesh, node: Node, author: Node) -> None:
    """Make `node` treat the key of `author` as revoked."""
    node.policy.strangers.add(author.id)
    node.policy.blocked.add(author.id)
    mesh.perform(node, node.handle(PolicyChanged(), mesh.now))


def notes_of(author: Node) -> JournalNode:
    return JournalNode("notes", author.id)


def places(mesh: Mesh, node: Node) -> dict[str, EntryPlace]:
    """Map the text of each entry that `node` shows to its place."""
    entries = node.view.read("notes", limit=1000, now_ms=mesh.now.wall_ms)
    return {seen.entry.text: EntryPlace(seen.cursor.log, seen.cursor.seq) for seen in entries}


def erase(mesh: Mesh, node: Node, *texts: str) -> None:
    shown = places(mesh, node)
    with node.database.transaction():
        effects = node.engine.erase("notes", [shown[text] for text in texts], mesh.now)
    mesh.perform(node, effects)


def permit(mesh: Mesh, node: Node, peer: Node, author: Node, count: int) -> None:
    with node.database.transaction():
        effects = node.engine.permit(peer.id, notes_of(author), count, mesh.now)
    mesh.perform(node, effects)


def verdicts(first: Node, second: Node) -> set[TallyVerdict]:
    return {first.engine.tallies.verdict(second.id), second.engine.tallies.verdict(first.id)}


def differences(node: Node, peer: Node) -> dict[bytes, tuple[int, int, int]]:
    """Map each author's node to the entries shown here, those shown there, and those lacking."""
    found = node.engine.tallies.with_peer(peer.id)
    return {item.author.node: (item.here.shown, item.there.shown, item.lacking) for item in found}


def receive(mesh: Mesh, node: Node, sender: Node, message) -> list:
    """Pass one message to `node`, and return the messages that it sends in response."""
    effects = node.handle(Received(sender.id, encode(message)), mesh.now)
    return [parse(effect.body) for effect in effects if hasattr(effect, "body")]


def sent(mesh: Mesh, kind: type) -> list:
    messages = (parse(body) for _, _, body in mesh.sent)
    return [message for message in messages if isinstance(message, kind)]


def split_mesh(at_top=2, at_depot=5):
    """The laptop's last entries reached only the depot, and then both sites barred the laptop."""
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    for number in range(at_depot):
        if number == at_top:
            visit(mesh, top, laptop)
        mesh.write(laptop, f"edit {number}")
    visit(mesh, depot, laptop)
    bar(mesh, top, laptop)
    bar(mesh, depot, laptop)
    return mesh, top, depot, laptop
