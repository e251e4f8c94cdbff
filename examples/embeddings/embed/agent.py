"""Return a unit vector for the first 128 tokens of each text."""

import akshi
import numpy as np
import onnxruntime
from pydantic import BaseModel, Field
from tokenizers import Padding, Tokenizer

options = onnxruntime.SessionOptions()
options.intra_op_num_threads = 1  # to use more cores, set `workers` in runtime.toml
model = onnxruntime.InferenceSession("model_quantized.onnx", options)
tokenizer = Tokenizer.from_file("tokenizer.json")
tokenizer.padding = Padding()  # to the longest text of a batch
encode = tokenizer.compile().encode_batch


class Batch(BaseModel):
    texts: list[str] = Field(min_length=1, max_length=32)


class Embeddings(BaseModel):
    vectors: list[list[float]]


@akshi.typed
def answer(batch: Batch) -> Embeddings:
    ids = np.array([text.ids for text in encode(batch.texts)])
    inputs = {"input_ids": ids, "attention_mask": np.sign(ids), "token_type_ids": 0 * ids}
    sums = np.einsum("btd,bt->bd", model.run(None, inputs)[0], ids > 0)  # token 0 is padding
    return Embeddings(vectors=(sums / np.linalg.norm(sums, axis=1, keepdims=True)).tolist())
