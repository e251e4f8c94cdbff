"""Print the notes of `join` about an invitation's journals, each once for all journals."""

from collections.abc import Sequence

from akshi_mesh.cli import output
from akshi_mesh.features.invite.operations import Joined


def print_consent(joined: Joined) -> None:
    """Say what the inviter may now do as the upstream."""
    if not joined.follows:
        return
    from sync.journal.erasures import DAILY_MAX  # loads the engine

    inviter = joined.name or joined.did
    follow, its = ("follows", "its") if len(joined.follows) == 1 else ("follow", "their")
    output.note(
        f"{_names(joined.follows)} {follow} {inviter}, which can erase {its} records and remove "
        f"{its} writers; for a link between equals, use --equal"
    )
    limited = [name for name in joined.destroys if f"eraser:{name}" not in joined.allow]
    if limited:
        where = "" if len(limited) == len(joined.follows) else f" in {_names(limited)}"
        output.note(
            f"erasures by {inviter} or a node above it also destroy this node's own entries{where} "
            f"after the undo time (14 days by default), for at most {DAILY_MAX} records a day "
            f"from {inviter} and {DAILY_MAX} from above it; "
            "to decline, join again with --keep-erased"
        )


def print_next_steps(joined: Joined, journals: Sequence[str]) -> None:
    inviter = joined.name or joined.did
    if shared := [name for name in journals if name not in joined.unshared]:
        output.hint(f"akshi-node journal read {shared[0]}")
    private = [name for name in joined.unshared if name not in joined.upstreams]
    if len(private) == 1:
        output.note(f"the journal {private[0]!r} is private, so it does not sync; to share it:")
    elif private:
        output.note(f"{_names(private)} are private, so they do not sync; to share them:")
    for journal in private:
        output.hint(f"akshi-node journal share {journal} --with {inviter}")
    for upstream in sorted(set(joined.upstreams.values())):
        taken = [name for name, above in joined.upstreams.items() if above == upstream]
        follow, it_does = ("follows", "it does") if len(taken) == 1 else ("follow", "they do")
        output.note(
            f"{_names(taken)} already {follow} {upstream}, so {it_does} not sync with {inviter}"
        )
        for journal in taken:
            output.hint(f"to sync as equals: akshi-node journal share {journal} --with {inviter}")
    if joined.upstreams:
        output.note(f"to move for good, ask {inviter} for an invitation from `invite --move`")


def _names(journals: Sequence[str]) -> str:
    *others, last = map(repr, journals)
    return f"{', '.join(others)} and {last}" if others else last
