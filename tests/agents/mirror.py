"""Answer with each file reversed, and all other parts as they came."""

import akshi


def answer(task: akshi.Task) -> akshi.Parts:
    if task.text == "wait":
        akshi.task.progress("waiting")
        akshi.task.wait(3_600_000)
    if task.text.startswith("self/"):
        ended = akshi.a2a.wait([akshi.a2a.send(task.text, task.files)], 3_600_000)
        return ended.parts if ended else []
    return [
        akshi.files.part(akshi.files.read(part)[::-1], part.get("filename", "")[::-1])
        if part in task.files
        else part
        for part in task.parts
    ]
