"""A task gets the random values that release 0.12 gave it, whenever it first uses `random`."""

import json

import pytest

from tests.sandbox.runtimes.python_world import SameHost, frames_of

pytestmark = pytest.mark.slow("processes")

AGENT = """\
import os, random, secrets, uuid
from random import getrandbits
def raw(count): return os.urandom(count).hex()[-8:]
{}
def answer(task): return " ".join(map(str, eval(task.text)))
"""
# For each line of an agent's imports: what its tasks draw, and what release 0.12 returned.
RECORDED = {
    "": {
        "random.getrandbits(32), raw(4), random.getrandbits(32)": "2431819551 fd7f8ac7 2981076140",
        "raw(61), getrandbits(32), raw(300), getrandbits(32)": (
            "a84a9c98 2431819551 edb1118a 2981076140"
        ),
        "raw(40), getrandbits(32), raw(4)": "f50b4fbf 2431819551 2131db4b",
        "uuid.uuid4(), secrets.token_hex(4), random.randrange(9999)": (
            "fd7f8ac7-ee22-4116-a6ec-29cc4ff77f6a b2c70997 9276"
        ),
        "random.Random().getrandbits(32), random.gauss()": "2322778110 -1.5506257677308501",
        "random._inst.getrandbits(32), getrandbits(32), raw(4)": "2431819551 2981076140 fd7f8ac7",
        "random.seed(1), getrandbits(32), random.seed(), getrandbits(32), raw(4)": (
            "None 577090037 None 2322778110 341d0f52"
        ),
        "hash(task.text), hash(task.text.encode()[1:])": "1591350199 -2023018584",
    },
    "held = random._inst.getrandbits": {
        "raw(4), held(32), getrandbits(32)": "fd7f8ac7 2431819551 2981076140"
    },
    "held = random._inst": {
        "raw(4), held.getrandbits(32), getrandbits(32)": "fd7f8ac7 2431819551 2981076140"
    },
    "early = raw(7)": {
        "early, raw(4), getrandbits(32), raw(4)": "7857aaf6 16a6ec29 2898169197 cc4ff77f"
    },
    "early = getrandbits(32)": {"early, raw(4), getrandbits(32)": "2431819551 fd7f8ac7 2981076140"},
}


@pytest.mark.parametrize("line", RECORDED)
async def test_task_draws_the_values_of_release_0_12(python, line):
    worker = await python.worker(AGENT.format(line))
    for draws, recorded in RECORDED[line].items():
        host = SameHost()
        assert await python.run(worker, draws, host) == recorded
        assert host.functions == ["task.random"]
    worker.close()


async def test_task_that_does_not_use_random_does_not_pay_for_its_seed(python):
    source = "import random\ndef answer(task): return str(task.text and random.random())"
    worker = await python.worker(source)
    without = (await frames_of(python, worker, ""))[-1]
    seeded = (await frames_of(python, worker, "draw"))[-1]
    assert 0 < float(json.loads(seeded.text)[0]["text"]) < 1
    assert without.fuel_used - without.import_fuel < 0.6 * (seeded.fuel_used - seeded.import_fuel)
    worker.close()


async def test_garbage_collection_does_not_read_the_clock(python):
    source = "import gc\ngc.collect()\ndef answer(task): return str(gc.collect() >= 0)"
    worker = await python.worker(source)
    host = SameHost()
    assert await python.run(worker, "", host) == "True"
    assert "task.now" not in host.functions
    assert worker.has_fork
    worker.close()
