"""Before a call that needs approval, tell the model of a similar call that needs none.

The node has such an *offer* written from the user's own words; see docs/spec/labels.md.
"""

import json

from akshi_assistant.node import ask_node
from akshi_values import Json

_HELD = (
    "Nothing was done yet: your call needs the user's approval. {} none:\n{}\n"
    "Make {}, with exactly that text, if it does the job. Otherwise repeat your call, and the user "
    "is asked."
)


class Offers:
    """One task's offers for the tool `name`, which is `research` or `remember`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._shown_in: int | None = None  # the reply whose results showed the offers

    def instead_of(self, call: Json, reply: int, arguments: Json | None = None) -> str:
        """Return a result that shows the offers in place of a call, or "" if it should be made.

        Args:
            call: The call, in the form that the node's `would-ask` takes.
            reply: The number of the model's reply that made the call.
            arguments: The call's arguments, if it is a call to this tool.
        """
        if self._shown_in not in (None, reply) or not ask_node("would-ask", json.dumps(call)):
            return ""
        offers = ask_node("offers", self._name, purpose="get offers")
        if not offers or arguments in offers:
            return ""
        self._shown_in = reply
        lines = "\n".join(f"{self._name} {json.dumps(it, ensure_ascii=False)}" for it in offers)
        if len(offers) == 1:
            return _HELD.format("This call needs", lines, "it")
        return _HELD.format("These calls need", lines, "each one")
