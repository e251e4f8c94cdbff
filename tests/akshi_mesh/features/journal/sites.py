"""Join whole nodes in the test's event loop into a tree."""

from akshi_mesh.features.invite import operations as invitations
from sync.journal.view import JournalView
from tests.akshi_mesh.features.files.linked_nodes import until
from tests.akshi_mesh.features.invite.world import HOUR_MS


async def join(child, parent, *, invite=None, **options):
    until_ms = parent.node.trust.now_ms() + HOUR_MS
    invite = {"name": child.name, "allow": ["journal:stock"]} | (invite or {})
    made = await parent.node.call(invitations.make, until_ms=until_ms, **invite)
    joined = await child.node.call(invitations.join, made.line, name=parent.name, **options)
    for journal in joined.follows:
        await until(lambda journal=journal: links(parent, journal).is_neighbor(child.key))
    return joined


def links(member, journal="stock"):
    return member.node.mesh.journals.trees.links(journal)


async def shows(member, count, journal="stock"):
    await until(lambda: JournalView(member.node.database).counts(journal)["entries"] == count)
