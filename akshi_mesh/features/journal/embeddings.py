"""Compute embeddings with an optional model, which is a directory with two files.

    model.onnx       a sentence encoder such as all-MiniLM-L6-v2, exported to ONNX
    tokenizer.json   its tokenizer, in the format of the `tokenizers` library

The node never downloads a model: `models vectors` or the owner provides the files. The libraries
come with the `embeddings` extra. Embeddings are keyed by a hash of both files, so changing the
model creates a new index.
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from akshi_mesh.context.providers.agents import ENCODER_FILES, TOKENIZER_FILE
from akshi_mesh.errors import UsageError
from sync.embeddings import Embedder, HashingEmbedder, quantised

TOKENS_MAX: Final = 256  # the length on which MiniLM was trained
BATCH: Final = 16


def embedder_of(model_path: str | None) -> Embedder:
    """Return the embedder at `model_path`, or the built-in one.

    Raises:
        UsageError: a file or a library is missing; the hint says how to fix it.
    """
    if model_path is None:
        return HashingEmbedder()
    return OnnxEmbedder(Path(model_path))


class OnnxEmbedder:
    """An embedder that averages the token vectors of an encoder. Call `embed` in a thread."""

    def __init__(self, directory: Path) -> None:
        digest = hashlib.blake2b(digest_size=8)
        found = (name for name in ENCODER_FILES if (directory / name).exists())
        files = (next(found, ENCODER_FILES[0]), TOKENIZER_FILE)
        for name in files:
            try:
                with (directory / name).open("rb") as file:
                    digest.update(hashlib.file_digest(file, "sha256").digest())
            except OSError as failure:
                raise UsageError(
                    f"[embeddings] model_path: {directory / name}: {str(failure.strerror).lower()}",
                    hint=f"put {' and '.join(files)} there, or remove [embeddings]",
                ) from failure
        try:
            import numpy
            import onnxruntime
            import tokenizers
        except ImportError as failure:
            raise UsageError(
                f"[embeddings] needs the `embeddings` extra to be installed: {failure}".lower(),
                hint="akshi-node models vectors",
            ) from failure
        self.model = f"onnx-{digest.hexdigest()}"
        self.name = f"{directory.name}#{digest.hexdigest()}"
        self._numpy: Any = numpy
        self._tokenizer = _tokenizer(tokenizers, directory / files[1])
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1  # leave the other CPU cores to the node
        self._session: Any = onnxruntime.InferenceSession(
            str(directory / files[0]), options, providers=["CPUExecutionProvider"]
        )

    def embed(self, texts: Sequence[str]) -> list[bytes]:
        return list(map(quantised, self.vectors(texts)))

    def vectors(self, texts: Sequence[str]) -> list[list[float]]:
        vectors: list[list[float]] = []
        for start in range(0, len(texts), BATCH):
            vectors += self._batch(list(texts[start : start + BATCH]))
        return vectors

    def _batch(self, texts: list[str]) -> list[list[float]]:
        numpy = self._numpy
        encoded = self._tokenizer.encode_batch(texts)
        mask = numpy.array([item.attention_mask for item in encoded], dtype=numpy.int64)
        given = {
            "input_ids": numpy.array([item.ids for item in encoded], dtype=numpy.int64),
            "attention_mask": mask,
            "token_type_ids": numpy.zeros_like(mask),
        }
        wanted = {tensor.name for tensor in self._session.get_inputs()}
        tokens = self._session.run(None, {k: v for k, v in given.items() if k in wanted})[0]
        weights = mask[:, :, None].astype(tokens.dtype)
        mean = (tokens * weights).sum(axis=1) / numpy.maximum(weights.sum(axis=1), 1)
        return [[float(value) for value in row] for row in mean]


def _tokenizer(tokenizers: Any, path: Path) -> Any:
    """Load a tokenizer with truncation and padding, on any version of `tokenizers`."""
    tokenizer = tokenizers.Tokenizer.from_file(str(path))
    if hasattr(tokenizer, "compile"):  # since 1.0
        tokenizer.truncation = tokenizers.Truncation(TOKENS_MAX)
        tokenizer.padding = tokenizers.Padding()
        return tokenizer.compile()
    tokenizer.enable_truncation(TOKENS_MAX)
    tokenizer.enable_padding()
    return tokenizer
