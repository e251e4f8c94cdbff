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
_MADE = "Not called: you have just made this very call. Use its result."


class Offers:
    """One task's offers for the tool `name`, which is `research` or `remember`."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._shown_in: int | None = None  # the reply whose results showed the offers
        self._made: list[Json] = []  # the offers that the model wrote without having seen them

    def instead_of(self, call: Json, reply: int, arguments: Json | None = None) -> str:
        """Return a result that shows the offers in place of a call, or "" if it should be made.

        Args:
            call: The call, in the form that the node's `would-ask` takes.
            reply: The number of the model's reply that made the call.
            arguments: The call's arguments, if it is a call to this tool.
        """
        if self._shown_in is not None and self._shown_in != reply:
            # An offer may have been shown for one call just before another call used it.
            return _MADE if reply == self._shown_in + 1 and arguments in self._made else ""
        if not ask_node("would-ask", json.dumps(call)):
            return ""
        # The node still lists an offer whose call is about to start beside this one.
        unused = ask_node("offers", self._name, purpose="get offers") or ()
        offers = [offer for offer in unused if offer not in self._made]
        if arguments is not None and arguments in offers:
            self._made.append(arguments)
            return ""
        if arguments is not None and arguments.get("private"):
            offers = [offer for offer in offers if offer.get("private")]
        if not offers:
            return ""
        self._shown_in = reply
        lines = "\n".join(f"{self._name} {json.dumps(it, ensure_ascii=False)}" for it in offers)
        if len(offers) == 1:
            return _HELD.format("This call needs", lines, "it")
        return _HELD.format("These calls need", lines, "each one")
