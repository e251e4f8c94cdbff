"""Take steps, each a call of the model and a wait: `ask 15` or `sleep 10`."""

import time

import akshi


def answer(task: akshi.Task) -> str:
    wait, steps = task.text.split()
    for _ in range(int(steps)):
        akshi.inference.prompt("wait 0")
        if wait == "ask":
            task.ask("Next?")
        else:
            time.sleep(5)
    return "done"
