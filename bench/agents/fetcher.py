"""Fetch the URL that the task names, and return that URL."""

import akshi


def answer(task: akshi.Task) -> str:
    assert akshi.http.fetch(task.text).status == 200
    return task.text
