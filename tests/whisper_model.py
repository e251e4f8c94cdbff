"""Convert a Whisper model from Hugging Face's format to the GGML file that whisper.cpp reads.

    python -m tests.whisper_model DIRECTORY FILE

The file has the model's dimensions, its mel filters, its tokens and then its tensors.
"""

import json
import struct
import sys
from pathlib import Path

import numpy as np

MAGIC = 0x67676D6C
DIMENSIONS = (
    *("vocab_size", "max_source_positions", "d_model", "encoder_attention_heads", "encoder_layers"),
    *("max_target_positions", "d_model", "decoder_attention_heads", "decoder_layers"),
    "num_mel_bins",
)
# Applied in this order to the name of each tensor.
RENAMED = {
    "model.": "",
    "layers": "blocks",
    "self_attn": "attn",
    "encoder_attn": "cross_attn",
    "final_layer_norm": "mlp_ln",
    "encoder.layer_norm": "encoder.ln_post",
    "layer_norm": "ln",
    "q_proj": "query",
    "k_proj": "key",
    "v_proj": "value",
    "out_proj": "out",
    "fc1": "mlp.0",
    "fc2": "mlp.2",
    "embed_positions.weight": "positional_embedding",
    "embed_tokens": "token_embedding",
}


def _integers(*values):
    return struct.pack(f"<{len(values)}i", *values)


def _tokens(source):
    """Return each token's bytes. The vocabulary spells unprintable bytes as U+0100 and above."""
    printable = [*range(0x21, 0x7F), *range(0xA1, 0xAD), *range(0xAE, 0x100)]
    others = [byte for byte in range(0x100) if byte not in printable]
    table = dict(enumerate(others, start=0x100))
    numbers = json.loads((source / "vocab.json").read_bytes())
    return [token.translate(table).encode("latin-1") for token in sorted(numbers, key=numbers.get)]


def _tensors(source):
    data = (source / "model.safetensors").read_bytes()
    (size,) = struct.unpack_from("<Q", data)
    header = json.loads(data[8 : 8 + size])
    header.pop("__metadata__", None)
    for name, tensor in header.items():
        begin, end = (8 + size + offset for offset in tensor["data_offsets"])
        new_name = name
        for old, new in RENAMED.items():
            new_name = new_name.replace(old, new)
        shape = [*tensor["shape"], 1] if "conv" in name and "bias" in name else tensor["shape"]
        yield new_name, np.frombuffer(data[begin:end], "<f4").reshape(shape)


def convert(source, target):
    config = json.loads((source / "config.json").read_bytes())
    filters = json.loads((source / "preprocessor_config.json").read_bytes())["mel_filters"]
    tokens = _tokens(source)
    with target.open("wb") as out:
        out.write(_integers(MAGIC, *(config[key] for key in DIMENSIONS), 1))  # 1 means float16
        out.write(_integers(len(filters), len(filters[0])) + np.array(filters, "<f4").tobytes())
        out.write(_integers(len(tokens)))
        for token in tokens:
            out.write(_integers(len(token)) + token)
        for name, values in _tensors(source):
            is_half = values.ndim > 1 and name.endswith("weight")
            out.write(_integers(values.ndim, len(name), is_half, *reversed(values.shape)))
            out.write(name.encode() + values.astype("<f2" if is_half else "<f4").tobytes())


if __name__ == "__main__":
    convert(*map(Path, sys.argv[1:]))
