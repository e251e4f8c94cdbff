"""Work out which capabilities the agents shared by an invitation or token need.

By default, tasks from other senders may use none of an agent's capabilities.
"""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from identity.trust import Capability, matches

_FILES = str(Capability.FILESYSTEM)
_BY_NAME = ("journal:", "postgres:")  # each name is a need of its own


@dataclass(frozen=True, slots=True)
class Needs:
    """The capabilities and budget that a set of agents needs to run another sender's tasks.

    `daily` is the largest of the agents' daily budgets. `repositories` lists the git repositories
    that they work on. Anyone who can send a task to such an agent can read its whole repository.
    """

    agents: str = ""
    capabilities: tuple[str, ...] = ()
    daily: str | None = None
    repositories: tuple[str, ...] = ()

    def asked(
        self, spend: str | None, whose: str = "the other node"
    ) -> tuple[list[str], str | None]:
        """Ask the user which of the needed capabilities to grant to another node or client.

        `whose` is how the prompts refer to that node or client. Return the granted capabilities and
        the daily budget. The user is only asked for a budget if `spend` is None.
        """
        start = f"For tasks from {whose}, may {self.agents}"
        caps = [cap for cap in self.capabilities if click.confirm(f"{start} use {cap}?", err=True)]
        for name in self._unreadable(caps):
            if click.confirm(
                f"May {whose} read the repository {name}, with its history?", err=True
            ):
                caps.append(f"{_FILES}:{name}")
        if spend is None and self.daily and {"inference", "spend"} & {*caps}:
            question = f"{start} spend money? If so, how much, such as {self.daily}/day"
            typed: str = click.prompt(question, default="none", err=True).strip()
            spend = None if typed == "none" else f"{typed.removesuffix('/day')}/day"
        return caps, spend

    def missing(self, caps: Sequence[str], spend: str | None) -> tuple[list[str], list[str]]:
        """Compare the agents' needs with the granted capabilities `caps` and daily budget `spend`.

        Return the unmet needs, and the command-line options that would grant them.
        """
        given = {cap if cap.startswith(_BY_NAME) else cap.partition(":")[0] for cap in caps}
        given |= {"spend"} if spend else set()
        missing = [
            need for need in self.capabilities if not any(fnmatchcase(need, cap) for cap in given)
        ]
        options = [f"--cap {capability}" for capability in missing]
        for name in self._unreadable(caps) if _FILES not in missing else ():
            missing.append(f"the repository {name}")
            options.append(f"--cap {_FILES}:{name}")
        if self.daily and spend is None:
            missing.append("money")
            options.append(f"--budget {self.daily}")
        return missing, options

    def note_missing(self, name: str | None, caps: Sequence[str], spend: str | None) -> None:
        """Warn if an invitation grants less than its agents need, and print how to grant the rest.

        `name` is the invited node. `caps` and `spend` are the invitation's capabilities and daily
        budget. This also lists the repositories that the invited node will be able to read.
        """
        missing, options = self.missing(caps, spend)
        for repository in sorted({*self.repositories} - {*self._unreadable(caps)}):
            output.note(f"the other node may read the repository {repository}, with its history")
        if missing:
            output.note(
                f"for tasks from the other node, {self.agents} may not use "
                f"{', '.join(missing)}; to allow that after it has joined:"
            )
            argv = ["akshi-node", "trust", "add", shlex.quote(name or "DID"), *options]
            output.hint(" ".join(argv))

    def _unreadable(self, caps: Sequence[str]) -> list[str]:
        """Return the repositories that the capabilities `caps` do not allow reading."""
        given = [cap.partition(":") for cap in caps]
        globs = [glob or "*" for capability, _, glob in given if capability == _FILES]
        return [
            name for name in self.repositories if not any(matches(glob, name) for glob in globs)
        ]


def rights_of_own_device(
    session: Session, allow: Sequence[str], caps: Sequence[str], spend: str | None
) -> tuple[list[str], list[str], str | None]:
    """Return the (permissions, capabilities, daily budget) for another of the owner's devices.

    The device may send tasks to all agents, in addition to the permissions in `allow`. Defaults are
    used if `caps` or `spend` is empty. A summary is printed for the user.
    """
    daily = needs_of(session, ["a2a:*"]).daily
    spend = spend or (daily and f"{daily}/day")
    caps = [*caps] or caps_of_own_device(pays=bool(spend))
    money = f", and spend {spend}" if spend else ""
    output.note(f"the other node may send tasks to all agents, and use {', '.join(caps)}{money}")
    output.note(
        "the other node sees all approval requests here, and may approve, deny and allow always"
    )
    return [*dict.fromkeys(("a2a:*", *allow))], caps, spend


def caps_of_own_device(*, pays: bool) -> list[str]:
    return [
        str(capability) for capability in Capability if pays or capability is not Capability.SPEND
    ]


def needs_of(session: Session, allow: Sequence[str]) -> Needs:
    """Return the capabilities and budget needed by the agents that a peer may send tasks to.

    `allow` lists the peer's permissions, such as ``a2a:clerk``.
    """
    targets = [right.removeprefix("a2a:") for right in allow if right.startswith("a2a:")]
    patterns = [target.removeprefix("self/") for target in targets]
    try:
        configured = session.last_config().agents if patterns else ()
    # A running node still has its last valid configuration, so it can grant the permissions.
    except UsageError:
        configured = ()
    agents = [
        spec
        for spec in configured
        if (spec.used_capabilities or spec.workspace or spec.postgres)
        and any(fnmatchcase(spec.name, pattern) for pattern in patterns)
    ]
    caps = {str(cap) for spec in agents for cap in (*spec.capabilities, *spec.journal_caps)}
    caps.update(cap for spec in agents for cap in spec.postgres_caps)
    budgets = [spec.spend.daily for spec in agents if spec.spend]
    return Needs(
        " and ".join(spec.name for spec in agents),
        tuple(sorted(caps)),
        str(max(budgets, key=lambda money: money.micro)) if budgets else None,
        tuple(sorted({spec.repository_name for spec in agents if spec.workspace})),
    )
