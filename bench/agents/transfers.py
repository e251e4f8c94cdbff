"""Downloads a URL, sends a number of consecutive prompts, or echoes its task."""

from urllib.request import urlopen

import akshi


def answer(task: akshi.Task) -> str:
    if task.text.startswith("http://"):
        return str(len(urlopen(task.text).read()))
    if task.text.isdecimal():
        for _ in range(int(task.text)):
            akshi.inference.prompt("hello")
    return task.text
