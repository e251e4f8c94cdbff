"""A fleet runs the embeddings example, with its real libraries and weights."""

import math

import pytest

from bench.libraries import embeddings_agent
from tests.brokers import needs_broker
from tests.stories.native_fleet import roll_out_embeddings

pytestmark = [pytest.mark.slow("libraries"), needs_broker]


def test_fleet_rolls_out_the_embeddings_example(tmp_path, monkeypatch):
    weights = ["model_quantized.onnx", "tokenizer.json"]
    vector = roll_out_embeddings(embeddings_agent(tmp_path), weights, "six", monkeypatch)
    assert len(vector) == 384
    assert math.hypot(*vector) == pytest.approx(1)
