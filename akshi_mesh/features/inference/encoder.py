"""Answer prompts for vectors with the model of [embeddings], which runs in the node."""

import base64
import struct
from typing import Final

import trio

from akshi_mesh.context.hooks import Encoder
from sandbox.capabilities.inference import ModelAnswer, Prompt, Route, answer_of_vectors
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats import long_json

VECTORS: Final = "vectors"  # the name by which a prompt asks for the node's model for vectors
CHARS_MAX: Final = 4_000  # more than the tokens that such a model takes


class EncoderRoute:
    """The route to an encoder. It works on one prompt at a time, in a thread."""

    def __init__(self, encoder: Encoder) -> None:
        self.route = Route(VECTORS, encoder.name, origin="", is_local=True, max_tokens=0)
        self._encoder = encoder
        self._turn = trio.CapacityLimiter(1)

    async def answer(self, prompt: Prompt) -> ModelAnswer:
        """Return the vectors of a prompt. Raises ActFailed."""
        if prompt.dimensions is not None:
            raise ActFailed(FaultCode.INVALID, f"model {VECTORS} takes no 'dimensions'")
        texts = [text[:CHARS_MAX] for text in prompt.embed]
        found = await trio.to_thread.run_sync(self._encoder.vectors, texts, limiter=self._turn)
        packed = [base64.b64encode(struct.pack(f"<{len(one)}f", *one)).decode() for one in found]
        answer = answer_of_vectors(packed, route=self.route, tokens_in=None, cost=None)
        return ModelAnswer(await long_json.write(answer), None)
