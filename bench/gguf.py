"""Write SmolLM2, SmolLM3 or Granite 3 as the GGUF file that llama.cpp and Ollama read.

    metadata ─▶ name, shape and place of each tensor ─▶ the tensors

Rotary position embeddings (RoPE) work on pairs of rows of the query and key weights. llama.cpp
expects each pair to be adjacent, whereas Hugging Face stores its rows half a head apart.
"""

import json
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

Value = str | int | float | list[str] | list[int]

GGUF_VERSION = 3
ALIGNMENT = 32
# Tensor types.
FLOAT32 = 0
BFLOAT16 = 30
# Metadata value types.
UINT32 = 4
INT32 = 5
FLOAT = 6
BOOL = 7
STRING = 8
ARRAY = 9
# Token types.
NORMAL = 1
CONTROL = 3
USER_DEFINED = 4

PRE_TOKENIZERS = {"llama": "smollm", "smollm3": "llama-bpe", "granite": "refact"}
# GGUF's metadata keys, and their names in Hugging Face's config.json.
INTEGER_PARAMETERS = {
    "vocab_size": "vocab_size",
    "context_length": "max_position_embeddings",
    "embedding_length": "hidden_size",
    "feed_forward_length": "intermediate_size",
    "block_count": "num_hidden_layers",
    "attention.head_count": "num_attention_heads",
    "attention.head_count_kv": "num_key_value_heads",
}
FLOAT_PARAMETERS = {
    "attention.layer_norm_rms_epsilon": "rms_norm_eps",
    "rope.freq_base": "rope_theta",
    # Only Granite has these.
    "attention.scale": "attention_multiplier",
    "embedding_scale": "embedding_multiplier",
    "residual_scale": "residual_multiplier",
    "logit_scale": "logits_scaling",
}
# Hugging Face's tensor names, and their names in GGUF.
MODEL_TENSORS = {
    "model.embed_tokens.weight": "token_embd.weight",
    "model.norm.weight": "output_norm.weight",
}
LAYER_TENSORS = {
    "input_layernorm": "attn_norm",
    "self_attn.q_proj": "attn_q",
    "self_attn.k_proj": "attn_k",
    "self_attn.v_proj": "attn_v",
    "self_attn.o_proj": "attn_output",
    "post_attention_layernorm": "ffn_norm",
    "mlp.gate_proj": "ffn_gate",
    "mlp.up_proj": "ffn_up",
    "mlp.down_proj": "ffn_down",
}


class _Tensor(NamedTuple):
    """A bfloat16 tensor in a safetensors file."""

    name: str
    shape: list[int]
    file: Path
    offset: int
    size_bytes: int

    @property
    def needs_float32(self) -> bool:
        """Whether this is a vector, which llama.cpp expects in float32."""
        return len(self.shape) == 1


def convert(source: Path, target: Path, settings: Mapping[str, Value]) -> None:
    """Write the model in the directory `source` to the file `target`, with further metadata."""
    config = json.loads((source / "config.json").read_bytes())
    fields = [*_hyperparameters(config), *_tokens(source, config), *settings.items()]
    tensors = list(_tensors(source))
    with target.open("wb") as out:
        out.write(b"GGUF" + struct.pack("<IQQ", GGUF_VERSION, len(tensors), len(fields)))
        for key, value in fields:
            out.write(_encode_string(key) + _encode_value(value))
        out.writelines(_tensor_infos(tensors))
        out.write(_padding(out.tell()))
        for tensor in tensors:
            out.write(_tensor_data(tensor, config))
            out.write(_padding(out.tell()))


def _tensor_infos(tensors: list[_Tensor]) -> Iterator[bytes]:
    """Encode each tensor's name, shape, type, and offset within the tensor data."""
    offset = 0
    for tensor in tensors:
        dimensions = len(tensor.shape)
        yield _encode_string(_gguf_name(tensor.name))
        yield struct.pack(f"<I{dimensions}Q", dimensions, *reversed(tensor.shape))
        yield struct.pack("<IQ", FLOAT32 if tensor.needs_float32 else BFLOAT16, offset)
        offset += 2 * tensor.size_bytes if tensor.needs_float32 else tensor.size_bytes
        offset += len(_padding(offset))


def _tensor_data(tensor: _Tensor, config: dict[str, Any]) -> bytes:
    with tensor.file.open("rb") as weights:
        weights.seek(tensor.offset)
        data = weights.read(tensor.size_bytes)
    if tensor.needs_float32:  # a bfloat16 is the upper half of a float32
        return b"".join(b"\0\0" + data[i : i + 2] for i in range(0, len(data), 2))
    if tensor.name.endswith("q_proj.weight"):
        return _interleave_rows(data, tensor.shape[0], config["num_attention_heads"])
    if tensor.name.endswith("k_proj.weight"):
        return _interleave_rows(data, tensor.shape[0], config["num_key_value_heads"])
    return data


def _tensors(source: Path) -> Iterator[_Tensor]:
    for file in sorted(source.glob("*.safetensors")):
        with file.open("rb") as weights:
            (size,) = struct.unpack("<Q", weights.read(8))
            header = json.loads(weights.read(size))
            data_offset = weights.tell()
        header.pop("__metadata__", None)
        for name, tensor in header.items():
            begin, end = tensor["data_offsets"]
            yield _Tensor(name, tensor["shape"], file, data_offset + begin, end - begin)


def _hyperparameters(config: dict[str, Any]) -> Iterator[tuple[str, Value]]:
    architecture = config["model_type"]
    yield "general.architecture", architecture
    for key, name in INTEGER_PARAMETERS.items():
        yield f"{architecture}.{key}", config[name]
    for key, name in FLOAT_PARAMETERS.items():
        if name in config:
            yield f"{architecture}.{key}", float(config[name])
    for key in ("bos", "eos"):
        yield f"tokenizer.ggml.{key}_token_id", config[f"{key}_token_id"]


def _tokens(source: Path, config: dict[str, Any]) -> Iterator[tuple[str, Value]]:
    tokenizer = json.loads((source / "tokenizer.json").read_bytes())
    tokens = {number: (text, NORMAL) for text, number in tokenizer["model"]["vocab"].items()}
    for token in tokenizer["added_tokens"]:
        tokens[token["id"]] = (token["content"], CONTROL if token["special"] else USER_DEFINED)
    ordered = [tokens[number] for number in range(config["vocab_size"])]
    merges = [
        pair if isinstance(pair, str) else " ".join(pair) for pair in tokenizer["model"]["merges"]
    ]
    yield "tokenizer.ggml.model", "gpt2"
    yield "tokenizer.ggml.pre", PRE_TOKENIZERS[config["model_type"]]
    yield "tokenizer.ggml.tokens", [text for text, _ in ordered]
    yield "tokenizer.ggml.token_type", [kind for _, kind in ordered]
    yield "tokenizer.ggml.merges", merges
    yield "tokenizer.ggml.add_bos_token", False


def _gguf_name(name: str) -> str:
    if not name.startswith("model.layers."):
        return MODEL_TENSORS[name]
    _, _, layer, rest = name.split(".", 3)
    return f"blk.{layer}.{LAYER_TENSORS[rest.removesuffix('.weight')]}.weight"


def _interleave_rows(data: bytes, rows: int, heads: int) -> bytes:
    """Return the rows of each head in the order first, middle, second, middle + 1, …"""
    width = len(data) // rows
    half = rows // heads // 2
    order = (
        head * 2 * half + part * half + i
        for head in range(heads)
        for i in range(half)
        for part in (0, 1)
    )
    return b"".join(data[row * width : (row + 1) * width] for row in order)


def _padding(offset: int) -> bytes:
    return bytes(-offset % ALIGNMENT)


def _encode_string(text: str) -> bytes:
    data = text.encode()
    return struct.pack("<Q", len(data)) + data


def _encode_value(value: Value) -> bytes:
    if isinstance(value, str):
        return struct.pack("<I", STRING) + _encode_string(value)
    if isinstance(value, bool):
        return struct.pack("<I?", BOOL, value)
    if isinstance(value, float):
        return struct.pack("<If", FLOAT, value)
    if isinstance(value, int):
        return struct.pack("<II", UINT32, value)
    texts = [item for item in value if isinstance(item, str)]
    if texts:
        return struct.pack("<IIQ", ARRAY, STRING, len(texts)) + b"".join(map(_encode_string, texts))
    return struct.pack(f"<IIQ{len(value)}i", ARRAY, INT32, len(value), *value)
