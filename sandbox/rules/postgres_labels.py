"""What an agent with labels may have read, and still use a PostgreSQL database.

The node cannot tell a query from a write, so any byte may both change the database and carry
everything that the process has read. It cannot ask either: an approval would show the owner a
fragment of a protocol, while the server holds the transaction's locks. Only rules decide.
"""

from sandbox.rules.labels import Label, LabelRules


def source_of(name: str) -> str:
    """Return how labels, permissions and audit records name the database `name`."""
    return f"postgres:{name}"


def use_rule(name: str, *, to_any: bool = False) -> str:
    """Return the rule that covers outside data or, with `to_any`, private data too."""
    return f"use {source_of(name)}" + (" to *" if to_any else "")


def label_of(name: str, rules: LabelRules) -> Label:
    return rules.vouched(Label.unknown(source_of(name)))


def why_barred(rules: LabelRules | None, name: str, label: Label) -> str:
    """Return why a process that has read `label` may not use the database `name`, or "".

    The database's own rows always count as read, because they arrive with the first answer. They
    may go back to the database that they came from.
    """
    widest = use_rule(name, to_any=True)
    if rules is None or widest in rules.allow:
        return ""
    if private := label.private - {source_of(name)}:
        return _refusal(name, "private", private, widest)
    outside = label.outside | label_of(name, rules).outside
    if outside and use_rule(name) not in rules.allow:
        return _refusal(name, "outside", outside, use_rule(name))
    return ""


def _refusal(name: str, kind: str, sources: frozenset[str], rule: str) -> str:
    return (
        f"a statement could carry {kind} data from {', '.join(sorted(sources))}, so the agent may "
        f"not use {source_of(name)}; to allow that, add {rule!r} to [agents.labels] allow"
    )
