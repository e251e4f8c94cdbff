"""All tables of node.db, for creating them at startup and copying them during a repair."""

from akshi_mesh.feature import each
from akshi_mesh.storage.clock_setbacks import TABLE as CLOCK_SETBACKS
from akshi_mesh.transport.authenticator import SCHEMA as TIMESTAMPS
from sync.storage.migrations import KEPT_DEFAULTS
from sync.support import SCHEMA as PEER_SUPPORT
from sync.tasks.schema import SCHEMA as TASKS

TABLES = (
    *TASKS,
    TIMESTAMPS,
    PEER_SUPPORT,
    KEPT_DEFAULTS,
    CLOCK_SETBACKS,
    *(table for service in each("service") for table in service.TABLES),
)
