"""Return the length of the task's text."""

import akshi


def answer(task: akshi.Task) -> str:
    return str(len(task.text))
