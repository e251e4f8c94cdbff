"""Find the facts that a model means, since small models rarely repeat a text exactly."""

import re
from collections.abc import Sequence
from typing import Final

# Words that a model adds or drops when it retells a fact. Negations are not among them.
_FILLERS: Final = frozenset(
    "a about am an are fact i in is me my of on s that the their to user you your".split()  # noqa: SIM905
)


def matching_facts(facts: Sequence[str], query: str) -> list[str]:
    """Return the best matches: the same text, else the same words, else a superset of the words.

    >>> matching_facts(["My partner's birthday is 14 March", "I like tea"], "the birthday")
    ["My partner's birthday is 14 March"]
    """
    if query in facts:
        return [query]
    wanted = _words(query)
    containing = [fact for fact in facts if wanted and wanted <= _words(fact)]
    return [fact for fact in containing if _words(fact) == wanted] or containing


def _words(text: str) -> set[str]:
    words = re.findall(r"\w+", text.casefold())
    return {word.removesuffix("s") for word in words if word not in _FILLERS}
