"""The allow rule that covers an agent only while it is one of the owner's documents agents.

The built-in documents agent sends a question only to its model, whereas another agent with the
same name could send it anywhere. Spec: docs/spec/labels.md, "The owner's documents agents".
"""

from typing import Final

CONDITION: Final = " if documents"


def rule_for(address: str) -> str:
    """Return the rule for the agent `NODE/AGENT`.

    >>> rule_for("desktop/papers")
    'send desktop/papers if documents'
    """
    return f"send {address}{CONDITION}"


def is_rule(line: str) -> bool:
    """Return whether an allow rule has the form that `rule_for` returns."""
    return line.startswith("send ") and line.endswith(CONDITION)
