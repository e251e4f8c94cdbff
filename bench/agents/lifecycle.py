"""Use the feature that the task names, with a key: `receive 7`. Return the text of the task."""

from contextlib import suppress

import akshi


def read(path: str) -> str:
    return akshi.filesystem.read_file(path).decode()


def answer(task: akshi.Task) -> str:
    match task.text.split():
        case ["receive", key]:
            akshi.receive(key)
        case ["notify", key]:
            akshi.notify(key)
        case ["decide", key]:
            akshi.approval(f"Book order {key}?", data={"order": key})
        case ["pause", key]:
            with suppress(TimeoutError):
                akshi.receive(task.id, timeout=0)  # From now on, an error pauses the task.
            akshi.step(read, f"/files/{key}")  # fails until the file exists
        case ["cancel", key]:
            akshi.notify(task.id)  # Only a task that has acted cleans up.
            try:
                akshi.receive(task.id + "never")
            finally:
                akshi.notify(key)
    return task.text
