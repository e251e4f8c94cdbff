"""The story of an embeddings agent on a fleet, for tiny wheels and for the real example."""

import os
from contextlib import closing

from akshi_mesh.client import connect
from akshi_mesh.features.deploy import operations as deploy
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.features.deploy.packing import states
from tests.promises import world
from tests.stories.worker_fleet import worker_fleet

INPUTS = 200


def roll_out_embeddings(source, weights, extra_library, monkeypatch):
    """Deploy the folder `source`, grow the fleet, update and roll back. Return one vector."""
    with worker_fleet(1, tier=2) as fleet:
        hq = fleet.hq

        def release(version):
            file = str(fleet.folder / f"{version}.akshi")
            included = [f"--include={name}" for name in weights]
            hq.must("agents", "pack", "clerk", "--version", version, "--out", file, *included)
            world.wait_until(fleet.lists_all_workers, "complete member list")
            sent = hq.type("agents", "deploy", file, "--to", "@gpu", "--wait", "900", "--json")
            return sorted(states(sent.objects[0]).values())

        hq.must("agents", "add", str(source), "--name", "clerk", "--tier", "2")
        assert release("1") == ["running 1"]
        vector = _join_running_batch(fleet)

        with (source / "requirements.txt").open("a") as requirements:
            requirements.write(f"\n{extra_library}\n")
        hq.must("agents", "reload", "clerk", "--approve")
        assert release("2") == ["running 2"] * 2

        with (source / "agent.py").open("a") as code:
            code.write("\nimport nothing_like_it\n")
        assert release("3") == ["failed 2", "running 2"]
        assert "nothing_like_it" in fleet.call(deploy.status)[0].why
        logs = [node.must("audit", "tail", "--agent", "clerk").out for node in fleet.workers]
        assert sum("deploy-failed" in log for log in logs) == 1

        monkeypatch.setenv("PIP_NO_INDEX", "1")
        monkeypatch.setenv("PIP_FIND_LINKS", os.devnull)
        for worker in fleet.workers:
            worker.start(listen="off")
        for version in ("2", "1"):  # the first rollback undoes the stopped deployment
            hq.must("agents", "rollback", "clerk", "--everywhere")
            assert fleet.versions() == [version] * 2
        with connect(home=hq.home) as client:
            assert client.request("@gpu/clerk", {"texts": ["hello"]}) == {"vectors": [vector]}
        return vector


def _join_running_batch(fleet):
    """Add a worker during a batch, which advances only while its results are read."""
    workers = set()
    inputs = [{"texts": ["hello"]}] * INPUTS
    with (
        connect(home=fleet.hq.home) as client,
        closing(client.map("@gpu/clerk", inputs, state=fleet.folder / "batch", jobs=4)) as results,
    ):
        first = next(results)
        fleet.add_worker()
        world.wait_until(lambda: len(fleet.call(deploy.status)[0].targets) == 2, "new target")
        assert fleet.versions() == ["1", "1"]

        def has_joined():
            result = next(results)
            assert result["data"] == first["data"]
            workers.add(fleet.call(tasks.get, result["id"])["peer"])
            return len(workers) == 2

        world.wait_until(has_joined, "result from the new worker")
        assert all(result["data"] == first["data"] for result in results)
    return first["data"]["vectors"][0]
