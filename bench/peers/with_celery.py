"""The Celery contestant. Workers import it, and ``python -m … TASK FILE`` runs a file of inputs.

With late acknowledgments and Redis's `appendfsync always`, a task survives a crash or a power cut.
"""

import json
import os
import sys
from pathlib import Path
from urllib.request import urlopen

from celery import Celery, group

from bench.peers import model

URL = f"redis+socket://{os.environ['BENCH_REDIS_SOCKET']}"

app = Celery("bench", broker=URL, backend=URL)
app.conf.task_acks_late = True
app.conf.task_reject_on_worker_lost = True


def plain(text: str) -> str:
    return text


def prompter(text: str) -> str:
    url = f"{os.environ[model.URL_VARIABLE]}/chat/completions"
    with urlopen(url, json.dumps(model.request_for(text)).encode()) as response:
        return model.text_in(response.read().decode())


TASKS = {task.__name__: app.task(task, name=task.__name__) for task in (plain, prompter)}

if __name__ == "__main__":
    texts = Path(sys.argv[2]).read_text().splitlines()
    assert group(TASKS[sys.argv[1]].s(text) for text in texts)().get() == texts
