"""Run the embeddings example's own code on Celery: ``python -m … INPUTS RESULTS``."""

import json
import os
import runpy
import sys
from contextlib import chdir
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

from celery import group

from bench.peers.with_celery import app


@cache
def _agent() -> dict[str, Any]:
    """Import the agent, and so load its model. The warm-up does this in each worker."""
    sdk = sys.modules["akshi"] = ModuleType("akshi")
    vars(sdk)["typed"] = lambda answer: answer
    with chdir(os.environ["BENCH_AGENT"]):
        return runpy.run_path("agent.py")


def embed(batch: object) -> object:
    agent = _agent()
    return agent["answer"](agent["Batch"].model_validate(batch)).model_dump(mode="json")


TASK = app.task(embed, name="embed")

if __name__ == "__main__":
    inputs, output = map(Path, sys.argv[1:])
    tasks = group(TASK.s(json.loads(line)) for line in inputs.read_text().splitlines())
    with output.open("w") as file:
        for task in tasks().results:  # in order, and while the later tasks still run
            print(json.dumps({"data": task.get()}), file=file)
