"""Serve embedding requests with the in-process model from [embeddings]."""

import base64
import struct
from typing import Final

import trio

from akshi_mesh.context.providers.agents import Encoder
from sandbox.capabilities.inference.answer import ModelAnswer, answer_of_vectors
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats import long_json

VECTORS: Final = "vectors"  # the model name that selects the node's embedding model
CHARS_MAX: Final = 4_000  # more than fits in an encoder's context


class EncoderRoute:
    """Serves embedding requests with the in-process model, one at a time, in a thread."""

    def __init__(self, encoder: Encoder) -> None:
        self.route = Route(VECTORS, encoder.name, origin="", is_local=True, max_tokens=0)
        self._encoder = encoder
        self._turn = trio.CapacityLimiter(1)

    async def answer(self, prompt: Prompt) -> ModelAnswer:
        """Return the embeddings of `prompt.embed`. Raises ActFailed."""
        if prompt.dimensions is not None:
            raise ActFailed(FaultCode.INVALID, f"model {VECTORS} does not support 'dimensions'")
        texts = [text[:CHARS_MAX] for text in prompt.embed]
        found = await trio.to_thread.run_sync(self._encoder.vectors, texts, limiter=self._turn)
        packed = [base64.b64encode(struct.pack(f"<{len(row)}f", *row)).decode() for row in found]
        answer = answer_of_vectors(packed, route=self.route, tokens_in=None, cost=None)
        return ModelAnswer(await long_json.write(answer), None)
