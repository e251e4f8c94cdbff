"""Control a node from Python: send tasks to agents, use journals and call any API operation.

    async with akshi_mesh.client.connect() as node:  # with trio or asyncio
        answer = await node.ask("self/reader", "hello")

    with akshi_mesh.client.connect() as node:  # without an event loop
        answer = node.ask("self/reader", "hello")
        for text in node.stream("self/reader", "and then?", context_id="story", on_question=input):
            print(text, end="")

`connect()` finds the current user's local node. `connect(URL, token=TOKEN)` connects to a remote
node's `[clients]` listener, with a token from `akshi-node client add`.

Operations are the typed functions in each feature's `operations.py`:

    from akshi_mesh.features.journal import operations as journal

    page = await node.call(journal.search, "notes", "train")
"""

# To read the source, start with `asynchronous.py`. `blocking.py` has the same methods, and runs the
# same coroutines by blocking the thread. The logic is in `tasks.py`, `journals.py`, `streams.py`
# and `batch/`, which all reach the node through `requests.py`.

from akshi_mesh.api.connection import NoNode
from akshi_mesh.api.errors import ControlError
from akshi_mesh.client.asynchronous import AsyncClient
from akshi_mesh.client.batch.api import BatchStopped, MapOptions, MapProgress, MapResult
from akshi_mesh.client.blocking import Client
from akshi_mesh.client.connection import connect
from akshi_mesh.client.errors import (
    InputRequired,
    InvalidInput,
    InvalidResult,
    NodeBug,
    NotCompleted,
)
from akshi_mesh.client.journals import EntryStream
from akshi_mesh.client.parts import parts_of
from akshi_mesh.client.streams import EventStream
from akshi_mesh.client.tasks import RequestOptions
from akshi_mesh.errors import Error

# isort: split
# Programs could also import these names from earlier releases.
from akshi_mesh.api.connection import LocalNode as LocalNode
from akshi_mesh.api.connection import Place as Place
from akshi_mesh.api.connection import RemoteNode as RemoteNode
from akshi_mesh.api.operation import Event as Event
from akshi_mesh.api.operation import Operation as Operation
from akshi_mesh.client.connection import PATIENCE_S as PATIENCE_S
from akshi_mesh.client.connection import TOKEN_VARIABLE as TOKEN_VARIABLE
from akshi_mesh.client.connection import Connecting as Connecting
from akshi_mesh.client.parts import is_invalid_input as is_invalid_input
from akshi_mesh.client.requests import AGAIN_S as AGAIN_S
from akshi_mesh.client.requests import DATA_INLINE_BYTES_MAX as DATA_INLINE_BYTES_MAX
from akshi_mesh.client.requests import P as P
from akshi_mesh.client.requests import ResultT as ResultT
from akshi_mesh.client.streams import EventT as EventT
from akshi_mesh.client.tasks import WAIT_S as WAIT_S
from akshi_mesh.client.tasks import OnQuestion as OnQuestion
from akshi_mesh.client.tasks import Task as Task
from akshi_mesh.errors import CommandFailed as CommandFailed
from akshi_mesh.errors import UsageError as UsageError
from sync.tasks.states import TaskState as TaskState

__all__ = (
    "AsyncClient",
    "BatchStopped",
    "Client",
    "ControlError",
    "EntryStream",
    "Error",
    "EventStream",
    "InputRequired",
    "InvalidInput",
    "InvalidResult",
    "MapOptions",
    "MapProgress",
    "MapResult",
    "NoNode",
    "NodeBug",
    "NotCompleted",
    "RequestOptions",
    "connect",
    "parts_of",
)
