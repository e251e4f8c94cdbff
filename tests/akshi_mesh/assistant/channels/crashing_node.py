"""A node that kills itself at the step that the file `crash-at` in its home names."""

import functools
import inspect
import os
import signal
import sys
from pathlib import Path

from akshi_mesh.assistant.channels.inbound import InboxHandler
from akshi_mesh.assistant.channels.message_queue import MessageQueue
from akshi_mesh.assistant.channels.outbound import AnswerCollector
from akshi_mesh.assistant.channels.store import ChannelStore
from akshi_mesh.assistant.channels.telegram import Telegram
from akshi_mesh.features.task.service import TaskService
from akshi_mesh.program.main import main

# "after" a store method is inside its transaction, and "before" the next step is after the commit.
STEPS = {
    "after ChannelStore.receive": ChannelStore,
    "before Telegram.receive": Telegram,  # the inbox is stored, and its cursor is not confirmed
    "before InboxHandler._choose_route": InboxHandler,
    "after ChannelStore.set_route": ChannelStore,
    "before Telegram.download": Telegram,
    "before TaskService.send": TaskService,
    "after TaskService.send": TaskService,
    "after ChannelStore.mark_handled": ChannelStore,
    "before AnswerCollector._add_output": AnswerCollector,
    "after ChannelStore.close_task": ChannelStore,
    "before Telegram.send_text": Telegram,
    "after Telegram.send_text": Telegram,
    "after ChannelStore.mark_sent": ChannelStore,
    "before TaskService.reply": TaskService,
    "after TaskService.reply": TaskService,
}
BURST_STEPS = {
    "after MessageQueue._prepare": MessageQueue,
    "after MessageQueue._seal": MessageQueue,
}


def add_crash(step, owner, switch):
    when, _, name = step.partition(" ")
    method = getattr(owner, name.partition(".")[2])

    def reach(moment):
        if moment == when and switch.exists() and switch.read_text() == step:
            switch.unlink()
            os.kill(os.getpid(), signal.SIGKILL)

    @functools.wraps(method)
    def call(*args, **kwargs):
        reach("before")
        result = method(*args, **kwargs)
        reach("after")
        return result

    @functools.wraps(method)
    async def call_async(*args, **kwargs):
        reach("before")
        result = await method(*args, **kwargs)
        reach("after")
        return result

    setattr(owner, method.__name__, call_async if inspect.iscoroutinefunction(method) else call)


if __name__ == "__main__":
    home = Path(sys.argv[sys.argv.index("--home") + 1])
    for step, owner in (STEPS | BURST_STEPS).items():
        add_crash(step, owner, home / "crash-at")
    sys.exit(main(sys.argv[1:]))
