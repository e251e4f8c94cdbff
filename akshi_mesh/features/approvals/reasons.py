"""Builds the human-readable `why` of an approval request. No code parses these sentences."""

import re
from collections.abc import Sequence
from typing import Final

from akshi_mesh.features.approvals.choices import joined
from akshi_mesh.presentation.source_kinds import join_kinds, kinds_of
from sandbox.formats.plain_text import truncate
from sandbox.rules.approvals import Approval, ApprovalState
from sandbox.rules.labels import MEMORY, SCHEDULES, SPEECH, THE_WEB
from sandbox.rules.objections import Objection

NAMED_MAX: Final = 4  # sources listed in a sentence; the task's page shows all
NAME_CHARS_MAX: Final = 100
# Operators' nodes receive this text, and `wording.py` compares it, so it must not change.
MAY_REPEAT: Final = "the node was restored from a backup, so this may have been done already"
_LINK: Final = (
    "the text has a link or a name like x.md, which needs approval even for an allowed recipient"
)
_UNNAMED_HOST: Final = re.compile(r"https?://(?:localhost|[\d.]+|\[.*\])(?::\d+)?")
_SOURCES: Final = {
    "files": "the folder {}",
    "mcp": "{}",
    "peer": "a message from {}",
    "client": "a message from {}",
    "agent": "the agent {}",
    "journal": "the journal {}",
    "http": "{}",
    "https": "{}",
}
_WHOLE: Final = {
    "attachment": "an attachment",
    "history": "earlier messages",
    "location": "a location that you shared",
    "others": "other sources",
    "journal": "its journal",
    "database": "its database",
}


def why_of(approval: Approval) -> str:
    """Return the explanation to display with an approval request, or "" if there is none.

    Depending on the request's state, this is the reason for its withdrawal, the scope of the
    "always allow" rule that answered it, or a warning about a restore or about data that the task
    has read.
    """
    if approval.state is ApprovalState.WITHDRAWN:
        return approval.why
    if approval.always and approval.state is not ApprovalState.PENDING:
        return f"always: {approval.always}"
    if approval.objection is None or approval.why:
        return approval.why
    return objection_text(approval.objection, approval.subject.agent)


def objection_text(objection: Objection, agent: str) -> str:
    """Return the `why` field for API clients: the warning, its sources and any remedy in one."""
    private = _listed(objection.private)
    outside = _listed(objection.outside)
    if not private:
        text = f"it has read untrusted text from {outside}, which may have prompted this call"
    elif objection.place == THE_WEB:
        text = f"it has read private data from {private}, and any website may see this question"
    else:
        text = f"it has read private data from {private}, which this call could leak"
    if private and objection.is_steered:
        whose = "that" if private == outside else f"what it read from {outside}"
        text += f"; others may have written {whose}"
    text += f"; {_LINK}" if objection.has_link else ""
    if objection.stores:
        text += f"; earlier tasks stored some of this in {_listed(objection.stores)}"
        text += f"; if you trust that data: akshi-node agents labels {agent} --clear"
    return text


def objection_warning(objection: Objection, effect: str = "") -> str:
    """Say in one sentence, in the owner's terms, why a call with this `effect` needs approval."""
    if not objection.private and objection.outside == (SPEECH,):
        cause = "this conversation has a voice note, which may have been misheard"
        return f"{cause}, and {effect}" if effect else cause
    private = kinds_of(objection.private, is_private=True)
    outside = kinds_of(objection.outside, is_private=False)
    if not private and not effect:
        return f"text in {join_kinds(outside, 'or')} may have prompted this"
    read = join_kinds(
        [*private, *outside] if objection.is_steered or not private else private, "and"
    )
    if objection.place == MEMORY and not objection.is_steered:
        return f"it has read {read}, and later conversations can see changes to its memory"
    if objection.place == MEMORY or (objection.place == SCHEDULES and not effect):
        return f"it has read {read}, so check that this came from you"
    if effect:
        return f"it has read {read}; {effect}"
    if objection.place == THE_WEB:
        return f"it has read {join_kinds(private, 'and')}, and any website may see this question"
    return f"this could leak something from {join_kinds(private, 'or')}"


def objection_sources(objection: Objection) -> tuple[str, ...]:
    """Return the details of `objection_warning`, one clause for each."""
    outside = tuple(source for source in objection.outside if source != SPEECH)
    if THE_WEB in outside:  # which says more than the address of the owner's search service
        outside = tuple(source for source in outside if not _UNNAMED_HOST.fullmatch(source))
    templates = {"private data from {}": objection.private, "untrusted text from {}": outside}
    if outside == objection.private:
        templates = {"private data and untrusted text from {}": outside}
    templates["earlier tasks stored some of this in {}"] = objection.stores
    clauses = [
        text.format(_listed(sources, len(sources)))
        for text, sources in templates.items()
        if sources
    ]
    return (*clauses, _LINK) if objection.has_link else tuple(clauses)


def objection_outline(*, is_private: bool) -> str:
    """Say that a task has read private data or untrusted text, without naming the source."""
    return "it has read private data" if is_private else "it has read untrusted text"


def describe_source(source: str) -> str:
    """Return a human-readable name for a data source listed in a data-flow label.

    >>> describe_source("files:/notes"), describe_source("https://a.example")
    ('the folder notes', 'a.example')
    """
    kind, _, name = source.partition(":")
    if kind not in _SOURCES or not name:
        return _WHOLE.get(source, source)
    return _SOURCES[kind].format(name.lstrip("/").removeprefix("self/"))


def _listed(sources: Sequence[str], named_max: int = NAMED_MAX) -> str:
    names = [truncate(describe_source(source), NAME_CHARS_MAX) for source in sources]
    more = len(names) - named_max
    return joined(names if more <= 1 else [*names[:named_max], f"{more} more"])
