"""A real journal service over an in-memory store."""

from akshi_mesh.api.operation import Caller
from akshi_mesh.config.model import JournalConfig
from akshi_mesh.features.journal.search import JournalSearch
from akshi_mesh.features.journal.service import JournalService
from sync.embeddings import HashingEmbedder
from sync.search import SearchIndex
from tests.sync.engine_node import ALICE, NETWORK, NOW, Node

APP = Caller("app", frozenset(), agents=frozenset(), writable_journals=frozenset({"notes"}))


def journal_service() -> JournalService:
    """Return the service of ann's running node, which shares the empty journal `notes`."""
    node = Node(ALICE)
    return JournalService(
        node.database,
        JournalSearch(node.database, SearchIndex.at(None, HashingEmbedder())),
        [JournalConfig("notes", "mesh")],
        network=NETWORK,
        clock=lambda: NOW,
        name_of=lambda _: "ann",
        mesh=node.mesh,
    )


def journal_with(*texts: str) -> JournalService:
    """Return the same service, with `texts` written to `notes`."""
    service = journal_service()
    for text in texts:
        assert service.append("notes", text, tag="")["text"] == text
    return service
