"""Make the `why` of a question from its fields. No code reads these sentences."""

from collections.abc import Sequence
from typing import Final

from akshi_mesh.features.approvals.choices import joined
from sandbox.formats.plain_text import truncate
from sandbox.rules.approvals import Approval, ApprovalState
from sandbox.rules.objections import Objection

NAMED_MAX: Final = 4  # sources in one list of a sentence; the task's page has all
NAME_CHARS_MAX: Final = 100
_LINK: Final = "; its text has a link or a name like x.md, which asks even for an allowed receiver"
_SOURCES: Final = {
    "files": "the folder {}",
    "mcp": "{}",
    "peer": "a message of {}",
    "client": "a message of {}",
    "agent": "the agent {}",
    "journal": "the journal {}",
    "http": "{}",
    "https": "{}",
}
_WHOLE: Final = {
    "attachment": "an attachment",
    "history": "earlier messages",
    "others": "further sources",
    "journal": "its journal",
    "database": "its database",
}


def why_of(approval: Approval) -> str:
    """Return the reason of a withdrawal, the scope of "always", or the reason of a label."""
    if approval.state is ApprovalState.WITHDRAWN:
        return approval.why
    if approval.always and approval.state is not ApprovalState.PENDING:
        return f"always: {approval.always}"
    if approval.objection is None or approval.why:  # an older node has sent its own sentence
        return approval.why
    return objection_text(approval.objection, approval.subject.agent)


def objection_text(objection: Objection, agent: str) -> str:
    """Return the warning of a label, and the command that clears the stores which it names."""
    remedy = f"; if you vouch for that: akshi-node agents labels {agent} --clear"
    return objection_warning(objection) + (remedy if objection.stores else "")


def objection_warning(objection: Objection) -> str:
    """Return what a task has read that makes its call ask, and what could follow from that."""
    private = _listed(objection.private)
    outside = _listed(objection.outside)
    if not private:
        text = f"it has read text from {outside}; others may have written that, and may want this"
    else:
        text = f"it has read private data from {private}, which could leave with this"
    if private and objection.is_steered:
        whose = "that" if private == outside else f"what it read from {outside}"
        text += f"; others may have written {whose}"
    text += _LINK if objection.has_link else ""
    stores = _listed(objection.stores)
    return text + (stores and f"; earlier tasks have stored some of this in {stores}")


def objection_outline(*, is_private: bool) -> str:
    """Return the reason of a label without any name of a source or a destination."""
    return "it has read private data" if is_private else "it has read what others wrote"


def source_in_words(source: str) -> str:
    """Return a source or a store for people.

    >>> [source_in_words(one) for one in ("files:/notes", "mcp:mail", "https://a.example")]
    ['the folder notes', 'mail', 'a.example']
    """
    kind, _, name = source.partition(":")
    if kind not in _SOURCES or not name:
        return _WHOLE.get(source, source)
    return _SOURCES[kind].format(name.lstrip("/").removeprefix("self/"))


def _listed(sources: Sequence[str]) -> str:
    names = [truncate(source_in_words(one), NAME_CHARS_MAX) for one in sources]
    more = len(names) - NAMED_MAX
    return joined(names if more <= 1 else [*names[:NAMED_MAX], f"{more} more"])
