"""In-memory nodes that store and exchange posts."""

from akshi_mesh.context.posts import NewPost
from akshi_mesh.features.agents.labels.store import LABELS_SCHEMA, LabelStore
from akshi_mesh.features.task.posts.exchange import PostExchange
from akshi_mesh.features.task.posts.store import SCHEMA, PostStore
from akshi_mesh.process.flusher import Flusher
from sandbox.rules.labels import CLEAN
from sync.support import SCHEMA as SUPPORT_SCHEMA
from sync.tasks.device_context import DeviceContext
from tests.sync.engine_node import NOW


def post_store(mesh, database, *, devices=(), has_notifications=True):
    database.create((*SCHEMA, *LABELS_SCHEMA))
    return PostStore(
        *(database, mesh, LabelStore(database), Flusher(database)),
        devices_of=lambda _agent: devices,
        sponsor_of=lambda key: key,
        has_notifications=lambda: has_notifications,
        cleaned=lambda text: text.replace("hunter2", "[redacted]"),
        wall_ms=lambda: NOW.wall_ms,
    )


def reminder(device, text="Call the dentist", **changes):
    """Return a post for the conversation "chat" that was started on `device`."""
    fields = {"key": text.encode(), "label": CLEAN, "reason": "reminder", **changes}
    return NewPost(agent="assistant", context=DeviceContext(device, "chat"), text=text, **fields)


class Device:
    """A node whose messages go to the devices in `network`, unless `is_lost` drops them."""

    def __init__(self, node, network, *, has_notifications=True):
        self.key = node.mesh.me
        self.database = node.database
        self.conversations = node.mesh.tasks.views.conversations
        self.own = []
        self.is_lost = lambda _peer, _body: False
        self.posts = post_store(
            node.mesh, node.database, devices=self.own, has_notifications=has_notifications
        )
        self.exchange = PostExchange(
            self.posts, send=self._send, is_own_device=self.own.__contains__
        )
        self._network = network
        node.database.create([SUPPORT_SCHEMA])
        network[self.key] = self

    def meet(self, other, *, is_own=True):
        if is_own:
            self.own.append(other.key)
        with self.database.transaction():
            row = (other.key, "")
            self.database.execute("REPLACE INTO peer_support VALUES (?, '0.12.0', ?)", row)

    def _send(self, peer, body):
        if not self.is_lost(peer, body):
            self._network[peer].exchange.take(self.key, body)

    @property
    def texts(self):
        rows = self.database.rows("SELECT id FROM posts ORDER BY number")
        return [self.posts.get(post_id).text for (post_id,) in rows]
