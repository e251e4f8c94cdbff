"""Print a line, and return the text of the task."""

import akshi


def answer(task: akshi.Task) -> str:
    print(f"got {len(task.text)} characters")
    return task.text
