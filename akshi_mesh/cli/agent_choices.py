"""The options of `agents add`, which the `agents` feature passes to the assistant's hooks."""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Choices:
    """The command-line options given to `agents add`."""

    name: str
    allow: Sequence[str] = ()
    tier: int | None = None
    a2a_port: int = 0
    has_trial: bool = True
    budget: str | None = None
    inherits: bool = False
    signer: str | None = None
    takes_settings: bool = False
    has_labels: bool | None = None
    instructions: str | None = None
    model: str | None = None
    has_python: bool = False
    has_indexes: bool | None = None
    resumes: bool | None = None
    copy_files: Sequence[str] = ()
    env_files: Sequence[str] = ()
    url_env: Sequence[str] = ()
    accepts_recipe: bool = False
