"""A fleet runs an agent with tiny libraries and weights. See also test_fleet_embeddings.py."""

import pytest

from tests.brokers import needs_broker
from tests.environments import agent_needing, publish, use_wheels
from tests.stories.native_fleet import roll_out_embeddings

pytestmark = [pytest.mark.slow("night"), needs_broker]

EMBED = """
import tensors

weights = tensors.load("weights.onnx")

def answer(task):
    return {"vectors": [weights for _ in task.data["texts"]]}
"""


def test_fleet_grows_stops_a_broken_version_and_rolls_back_offline(tmp_path, monkeypatch):
    wheels = use_wheels(monkeypatch, tmp_path / "wheels")
    publish(wheels, "tensors", code="def load(path): return list(open(path, 'rb').read())")
    publish(wheels, "extra")
    source = tmp_path / "embed"
    agent_needing(source, "tensors").write_text(EMBED)
    (source / "weights.onnx").write_bytes(bytes([0, 200]))
    assert roll_out_embeddings(source, ["weights.onnx"], "extra", monkeypatch) == [0, 200]
