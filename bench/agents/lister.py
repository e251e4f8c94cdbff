"""List all records of the journal that the task names, and return their number."""

import akshi


def answer(task: akshi.Task) -> str:
    return str(len(akshi.records(task.text).list()))
