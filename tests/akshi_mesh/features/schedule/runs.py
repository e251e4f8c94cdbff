"""Start and end the runs of a schedule."""

from sandbox.capabilities.labels import TaskLabel
from sandbox.rules.labels import CLEAN
from sync.tasks import messages
from sync.tasks.messages import Completed
from sync.tasks.states import SenderPhase


def start_run(node, seconds=3_600):
    node.passes(seconds)
    node.poll()
    (task_id,) = node.open_tasks()
    return task_id


def end_run(node, task_id, outcome, label=CLEAN):
    if isinstance(outcome, str):
        outcome = Completed(messages.text_parts(outcome))
    result = messages.result_task(task_id.hex(), None, outcome, node.wall_ms)
    store = node.mesh.tasks.views._store
    with node.mesh.transaction():
        store.sent.end(
            task_id, SenderPhase.ANSWERED, ended_ms=node.wall_ms, reason="", result=result
        )
        node.posts.labels.keep(task_id, TaskLabel(label))
    node.poll()
