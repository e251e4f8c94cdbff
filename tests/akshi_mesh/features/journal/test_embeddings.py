"""The owner's embedding model is loaded from disk, never downloaded, and identified by content."""

import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from akshi_mesh.config.load import read_config
from akshi_mesh.config.toml_text import ConfigError
from akshi_mesh.errors import UsageError
from akshi_mesh.features.journal.config import EmbeddingsConfig
from akshi_mesh.features.journal.embeddings import OnnxEmbedder, embedder_of
from sync.embeddings import HashingEmbedder
from tests.akshi_mesh.config.reading import FakeFiles


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "model.onnx").write_bytes(b"weights")
    (tmp_path / "tokenizer.json").write_bytes(b"{}")
    return tmp_path


def read(text: str) -> str | None:
    config = read_config(text, file="runtime.toml", files=FakeFiles())
    return config.section(EmbeddingsConfig).model_path


def test_embedder_is_the_built_in_one_without_a_section() -> None:
    assert read("") is None
    assert isinstance(embedder_of(None), HashingEmbedder)


def test_model_path_is_relative_to_config_file() -> None:
    assert read('[embeddings]\nmodel_path = "minilm"\n') == "/base/minilm"


@pytest.mark.parametrize(
    "text",
    ["[embeddings]\n", '[embeddings]\nmodel_path = "missing"\n', "[embeddings]\nmodel = 1\n"],
)
def test_invalid_section_is_refused(text: str) -> None:
    with pytest.raises(ConfigError):
        read(text)


def test_missing_model_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"model\.onnx") as unusable:
        OnnxEmbedder(tmp_path)
    assert "remove [embeddings]" in str(unusable.value.hint)


def test_missing_onnxruntime_hints_setup_command(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "onnxruntime", None)
    with pytest.raises(UsageError, match="extra") as unusable:
        OnnxEmbedder(directory)
    assert unusable.value.hint == "akshi-node models vectors"


class Tokens:
    """A mock tokenizer with one token per letter, for a model that embeds letters one-hot."""

    @classmethod
    def from_file(cls, path: str) -> Tokens:
        return cls()

    def enable_truncation(self, tokens: int) -> None: ...

    def enable_padding(self) -> None: ...

    def encode_batch(self, texts: list[str]) -> list[Any]:
        longest = max(map(len, texts))
        return [
            SimpleNamespace(
                ids=[ord(c) % 4 for c in text] + [0] * (longest - len(text)),
                attention_mask=[1] * len(text) + [0] * (longest - len(text)),
            )
            for text in texts
        ]


def test_embedding_ignores_padding_and_model_id_tracks_weights(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    numpy = pytest.importorskip("numpy")

    class Session:
        def __init__(self, *_: object, **__: object) -> None: ...

        def get_inputs(self) -> list[Any]:
            return [SimpleNamespace(name="input_ids"), SimpleNamespace(name="attention_mask")]

        def run(self, _: object, given: dict[str, Any]) -> list[Any]:
            assert set(given) == {"input_ids", "attention_mask"}
            return [numpy.eye(4)[given["input_ids"]]]

    runtime = SimpleNamespace(SessionOptions=SimpleNamespace, InferenceSession=Session)
    monkeypatch.setitem(sys.modules, "onnxruntime", runtime)
    monkeypatch.setitem(sys.modules, "tokenizers", SimpleNamespace(Tokenizer=Tokens))
    embedder = OnnxEmbedder(directory)
    alone, among = embedder.embed(["a"])[0], embedder.embed(["a", "bbbbbb"])[0]
    assert alone == among == bytes([0, 127, 0, 0])
    (directory / "model.onnx").write_bytes(b"other weights")
    assert OnnxEmbedder(directory).model != embedder.model
