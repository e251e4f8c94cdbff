"""A folder of photos that exceeds the blob quota of both nodes runs as one batch."""

import hashlib
import json
import random

import pytest

from akshi_mesh.features.task import operations as tasks
from testnet.processes import COMMAND
from tests.forks import Fork
from tests.promises import world

pytestmark = pytest.mark.slow("night")

PHOTOS = 200
PHOTO_BYTES = 1 << 20
QUOTA = "[blobs]\nquota_mb = 128\n"
AGENT = """
import hashlib
import akshi

def answer(task):
    return hashlib.sha256(akshi.files.read(task.files[0])).hexdigest()
"""


def test_photos_beyond_the_quota_each_run_once_despite_kills():
    with world.directory() as directory:
        folder = directory / "photos"
        folder.mkdir()
        digests = {}
        for number in range(PHOTOS):
            content = random.Random(number).randbytes(PHOTO_BYTES + number)
            name = f"{number:03}.jpg"
            (folder / name).write_bytes(content)
            digests[name] = hashlib.sha256(content).hexdigest()
        (directory / "digest.py").write_text(AGENT)
        desk = world.node(directory, "desk", QUOTA)
        worker = world.node(
            directory, "worker", QUOTA + world.agent("digest", directory / "digest.py")
        )
        output = folder / "results.jsonl"
        arguments = ("task", "map", "worker/digest", str(folder), "--output", str(output))

        def sent():
            return len(desk.process.client.call(tasks.list_, limit=PHOTOS + 1))

        with world.running(desk, worker):
            worker.trust(desk, "a2a:digest")
            desk.trust(worker)
            for count in (40, 80, 120, 160):
                with Fork([*COMMAND, *arguments, "--home", str(desk.home)]) as command:
                    try:
                        world.wait_until(lambda count=count: sent() >= count, "more tasks")
                    finally:
                        command.kill()
            desk.must(*arguments)
            assert sent() == PHOTOS
        results = map(json.loads, output.read_text().splitlines())
        assert [(result["input_file"], result["text"]) for result in results] == [*digests.items()]
        assert (folder / "results.jsonl.state").stat().st_size < PHOTO_BYTES
