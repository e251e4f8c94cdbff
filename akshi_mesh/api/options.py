"""Annotations that describe how a parameter appears on the command line.

    async def payments(
        spend: "SpendService",
        *,
        limit: Annotated[int, Option("-n", "--limit", min=1, help="How many.")] = 100,
        before: Annotated[bytes | None, ApiOnly("Only older ones than this.")] = None,
    ) -> list[PaymentInfo]: ...

Operations and hand-written commands use the same annotations. An operation can also use a plain
string as help text. Clients import this module, so it must not import click.
"""

from dataclasses import dataclass
from typing import Literal

# How a value is entered on the command line. "time" converts input such as 7d to Unix milliseconds,
# "expiry" also converts "none" to NO_EXPIRY, and "text" reads standard input for "-".
Form = Literal["time", "expiry", "text"]
NO_EXPIRY = -1


@dataclass(frozen=True, slots=True)
class Argument:
    """A positional argument such as ``JOURNAL``. An empty `metavar` hides it from the help."""

    metavar: str
    help: str | None = None
    min: int | None = None
    max: int | None = None
    form: Form | None = None


class Option:
    """A command-line option such as ``--limit``. Its name defaults to the parameter's name.

    Set `default` if the command's default differs from the operation's.
    """

    def __init__(
        self,
        *names: str,
        metavar: str | None = None,
        help: str | None = None,
        min: int | None = None,
        max: int | None = None,
        form: Form | None = None,
        default: object = None,
    ) -> None:
        self.names = names
        self.metavar = metavar
        self.help = help
        self.min = min
        self.max = max
        self.form = form
        self.default = default


@dataclass(frozen=True, slots=True)
class ApiOnly:
    """Marks an operation parameter that is not exposed on the command line."""

    help: str


# Options shared by all commands that grant permissions.
ALLOW = Option(
    "--allow",
    metavar="PERMISSION",
    help="Permission to grant: a2a:AGENT, a2a:*, journal:NAME or inference:MODEL. Repeatable.",
)
CAPS = Option(
    "--cap",
    metavar="CAP",
    help=(
        "Capability that agents may use for this sender's tasks, such as filesystem or "
        "http_fetch:HOST. Can be repeated."
    ),
)
INHERIT = Option(help="Give it the agents' rules and the models that name a removed peer.")


def budget_option(help: str) -> Option:
    """Return the `--budget` option."""
    return Option("--budget", metavar="AMOUNT", help=help)
