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
FLOAT32, BFLOAT16 = 0, 30  # types of tensors
UINT32, INT32, FLOAT, BOOL, STRING, ARRAY = 4, 5, 6, 7, 8, 9  # types of metadata values
NORMAL, CONTROL, USER_DEFINED = 1, 3, 4  # kinds of tokens
PRE_TOKENIZERS = {"llama": "smollm", "smollm3": "llama-bpe", "granite": "refact"}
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
    name: str
    shape: list[int]
    file: Path
    offset: int
    size_bytes: int


def convert(source: Path, target: Path, settings: Mapping[str, Value]) -> None:
    """Write the model in the directory `source` to the file `target`, with further metadata."""
    config = json.loads((source / "config.json").read_bytes())
    fields = [*_hyperparameters(config), *_tokens(source, config), *settings.items()]
    tensors = list(_tensors(source))
    with target.open("wb") as out:
        out.write(b"GGUF" + struct.pack("<IQQ", GGUF_VERSION, len(tensors), len(fields)))
        for key, value in fields:
            out.write(_text(key) + _value(value))
        at = 0
        for tensor in tensors:
            shape = tensor.shape
            kind = BFLOAT16 if len(shape) > 1 else FLOAT32
            out.write(_text(_name(tensor.name)) + struct.pack("<I", len(shape)))
            out.write(struct.pack(f"<{len(shape)}QIQ", *reversed(shape), kind, at))
            at += _padded(tensor.size_bytes * (1 if kind == BFLOAT16 else 2))
        out.write(bytes(_padded(out.tell()) - out.tell()))
        for tensor in tensors:
            with tensor.file.open("rb") as weights:
                weights.seek(tensor.offset)
                data = weights.read(tensor.size_bytes)
            if len(tensor.shape) == 1:  # a bfloat16 is the upper half of a float32
                data = b"".join(b"\0\0" + data[i : i + 2] for i in range(0, len(data), 2))
            elif tensor.name.endswith("q_proj.weight"):
                data = _paired(data, tensor.shape[0], config["num_attention_heads"])
            elif tensor.name.endswith("k_proj.weight"):
                data = _paired(data, tensor.shape[0], config["num_key_value_heads"])
            out.write(data + bytes(_padded(len(data)) - len(data)))


def _tensors(source: Path) -> Iterator[_Tensor]:
    for file in sorted(source.glob("*.safetensors")):
        with file.open("rb") as weights:
            (size,) = struct.unpack("<Q", weights.read(8))
            header = json.loads(weights.read(size))
        header.pop("__metadata__", None)
        for name, tensor in header.items():
            begin, end = tensor["data_offsets"]
            yield _Tensor(name, tensor["shape"], file, 8 + size + begin, end - begin)


def _hyperparameters(config: dict[str, Any]) -> Iterator[tuple[str, Value]]:
    architecture = config["model_type"]
    yield "general.architecture", architecture
    for key, name in {
        "vocab_size": "vocab_size",
        "context_length": "max_position_embeddings",
        "embedding_length": "hidden_size",
        "feed_forward_length": "intermediate_size",
        "block_count": "num_hidden_layers",
        "attention.head_count": "num_attention_heads",
        "attention.head_count_kv": "num_key_value_heads",
    }.items():
        yield f"{architecture}.{key}", config[name]
    for key, name in {
        "attention.layer_norm_rms_epsilon": "rms_norm_eps",
        "rope.freq_base": "rope_theta",
        # Only Granite has these.
        "attention.scale": "attention_multiplier",
        "embedding_scale": "embedding_multiplier",
        "residual_scale": "residual_multiplier",
        "logit_scale": "logits_scaling",
    }.items():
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
    merges = tokenizer["model"]["merges"]
    yield "tokenizer.ggml.model", "gpt2"
    yield "tokenizer.ggml.pre", PRE_TOKENIZERS[config["model_type"]]
    yield "tokenizer.ggml.tokens", [text for text, _ in ordered]
    yield "tokenizer.ggml.token_type", [kind for _, kind in ordered]
    yield "tokenizer.ggml.merges", [m if isinstance(m, str) else " ".join(m) for m in merges]
    yield "tokenizer.ggml.add_bos_token", False


def _name(name: str) -> str:
    if not name.startswith("model.layers."):
        return {
            "model.embed_tokens.weight": "token_embd.weight",
            "model.norm.weight": "output_norm.weight",
        }[name]
    _, _, layer, rest = name.split(".", 3)
    return f"blk.{layer}.{LAYER_TENSORS[rest.removesuffix('.weight')]}.weight"


def _paired(data: bytes, rows: int, heads: int) -> bytes:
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


def _padded(size: int) -> int:
    return size + -size % ALIGNMENT


def _text(text: str) -> bytes:
    data = text.encode()
    return struct.pack("<Q", len(data)) + data


def _value(value: Value) -> bytes:
    if isinstance(value, str):
        return struct.pack("<I", STRING) + _text(value)
    if isinstance(value, bool):
        return struct.pack("<I?", BOOL, value)
    if isinstance(value, float):
        return struct.pack("<If", FLOAT, value)
    if isinstance(value, int):
        return struct.pack("<II", UINT32, value)
    texts = [item for item in value if isinstance(item, str)]
    if texts:
        return struct.pack("<IIQ", ARRAY, STRING, len(texts)) + b"".join(map(_text, texts))
    return struct.pack(f"<IIQ{len(value)}i", ARRAY, INT32, len(value), *value)
