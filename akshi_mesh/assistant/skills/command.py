"""`agents skills`: list, add and remove an agent's skills."""

import sys
from pathlib import Path
from typing import Annotated, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import FoundSkills
from akshi_mesh.presentation.escape import readable
from sandbox.formats.plain_text import truncate

DESCRIPTION_CHARS: Final = 70  # width of the table column
LEFT_OUT_MAX: Final = 3  # paths named per skill


def skills(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    add: Annotated[
        str | None, Option(metavar="DIR", help="Copy the skills in this directory, or update them.")
    ] = None,
    remove: Annotated[str | None, Option(metavar="NAME", help="Remove this skill.")] = None,
    yes: Annotated[bool, Option("--yes", "-y", help="Skip the confirmation prompt.")] = False,
) -> None:
    """List, add or remove an assistant's or coding agent's skills.

    A skill is a folder with a SKILL.md file. The agent follows it as your own instructions.

    Example: akshi-node agents skills assistant --add ~/skills
    """
    session.require_home()
    if remove is not None:
        session.call(operations.remove_skill, agent, remove)
        output.note(f"removed the skill {remove}")
    if add is not None:
        _add(session, agent, str(Path(add).expanduser().absolute()), is_confirmed=yes)
    session.rows(
        session.call(operations.skills, agent),
        lambda skill: (skill.name, skill.problem or truncate(skill.description, DESCRIPTION_CHARS)),
        empty=f"{agent} has no skills",
    )


def _add(session: Session, agent: str, path: str, *, is_confirmed: bool) -> None:
    found = session.call(operations.preview_skills, agent, path)
    _explain(agent, found)
    if sys.stdin.isatty() and not is_confirmed:
        click.confirm("Add?", abort=True, err=True)
    digests = [skill.digest for skill in found.skills]
    session.call(operations.add_skills, agent, path, digests=digests)
    if found.runs_scripts:
        output.note("the skills apply to new conversations")


def _explain(agent: str, found: FoundSkills) -> None:
    for problem in found.problems:
        output.note(readable(f"skipped {problem}"))
    for skill in found.skills:
        if skill.left_out:
            more = len(skill.left_out) - LEFT_OUT_MAX
            paths = ", ".join(skill.left_out[:LEFT_OUT_MAX]) + (
                f" and {more} more" if more > 0 else ""
            )
            kinds = "links" if found.runs_scripts else "links, binary files and files over 256 KiB"
            output.note(readable(f"{skill.name}: {kinds} are left out: {paths}"))
    names = ", ".join(skill.name for skill in found.skills)
    output.note(
        f"{agent} will follow these skills with your authority, so read them first: {names}"
    )
    with_scripts = [skill.name for skill in found.skills if skill.has_scripts]
    if with_scripts and not found.runs_scripts:
        output.note(
            f"{agent} does not run the scripts of {', '.join(with_scripts)}; a coding agent does, "
            "if you add the skills to it"
        )
