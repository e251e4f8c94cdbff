"""A batch runs on a pool between this release and the previous one."""

import json

import pytest

from tests.releases.nodes import PREVIOUS
from tests.releases.record import dialling, new_node, trust

pytestmark = pytest.mark.slow("releases")

INPUTS = [str(number) for number in range(40)]


def test_batch_runs_between_releases_in_both_directions(tmp_path):
    new, old = new_node(tmp_path / "new"), new_node(tmp_path / "old", PREVIOUS)
    trust(new, old, "old")
    trust(old, new, "new")
    inputs = tmp_path / "inputs.txt"
    inputs.write_text("\n".join(INPUTS))
    with new.running("--listen", "127.0.0.1:0"), old.running(*dialling(new)):
        for sender, member in ((new, "old"), (old, "new")):
            output = tmp_path / f"{member}.jsonl"
            sender.command("trust", "add", member, "--tag", "gpu")
            sender.command("task", "map", "@gpu/echo", str(inputs), "-o", str(output), "--prefetch")
            assert [json.loads(line)["text"] for line in output.read_text().splitlines()] == INPUTS
        assert old.post("status")["refusals"] == new.post("status")["refusals"] == {}
