"""Read the table `kept_defaults`, in which releases 0.3 to 0.11 recorded who kept old defaults.

    ("agent 0.2", "clerk")        the agent clerk has the defaults of 0.2; likewise for a "route",
                                  the "webhook" and a "client" (a token)
    ("agent=0.2 0.3", "clerk")    in clerk's settings, `defaults = "0.2"` means those of 0.3
    ("home 0.2", "")              the home last started under 0.2, so everything has its defaults
    ("keys 0.3", "")              the home last started under 0.3, so all keys have that meaning
    (SMALL_RESPONSES, "clerk")    clerk has the old value of one setting; "" stands for all agents

A kind without a release was written by 0.3, which kept only some defaults of 0.1: `PARTLY_0_1`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from sync.storage.database import Database
from sync.storage.migrations import DECODED_GZIP, SEVEN_FIELDS, SMALL_RESPONSES, kept_defaults

PARTLY_0_1: Final = "0.1+0.3"
OF_0_1: Final = ("0.1", PARTLY_0_1)  # the values of `defaults` that select the defaults of 0.1
OF_0_2: Final = ("0.1", "0.2")  # and those that select the defaults of 0.2
SETTING_MARKS: Final = (SMALL_RESPONSES, DECODED_GZIP, SEVEN_FIELDS)
_MEANT_IN_0_3: Final = {"0.1": PARTLY_0_1, "0.2": "0.3"}


class Marks:
    """The rows of `kept_defaults`."""

    def __init__(self, database: Database) -> None:
        self._releases: dict[tuple[str, str], str] = {}
        for column, name in kept_defaults(database):
            kind, _, release = column.partition(" ")
            self._releases[kind, name] = release or PARTLY_0_1
        self.home_release = self._releases.get(("home", ""))
        has_agents = database.has_table("agent_modules")
        rows = database.rows("SELECT agent FROM agent_modules") if has_agents else []
        self.approved: set[str] = {name for (name,) in rows}

    def release_of(self, kind: str, name: str) -> str | None:
        """Return the release whose defaults an item without a `defaults` key had, if an old one."""
        return self._releases.get(
            (kind, name), None if self._is_later(kind, name) else self.home_release
        )

    def meanings(self, agent: str) -> dict[str, str]:
        """Map the values of `defaults` that had another meaning for `agent` to that meaning."""
        is_of_0_3 = ("keys", "") in self._releases and agent not in self.approved
        return {
            written: meant
            for written, meant in _MEANT_IN_0_3.items()
            if is_of_0_3 or (f"agent={written}", agent) in self._releases
        }

    def settings_of(self, agent: str) -> list[str]:
        """Return those of `SETTING_MARKS` that `agent` has."""
        names = (agent,) if agent in self.approved else (agent, "")
        return [
            mark for mark in SETTING_MARKS if any((mark, name) in self._releases for name in names)
        ]

    def notes_on_services(self, documents: Sequence[Mapping[str, Any]]) -> list[str]:
        """Name the model routes and the webhook in these files that lose their old defaults."""
        notes = []
        for document in documents:
            for route in named_tables(document.get("router"), "routes"):
                if "defaults" not in route:
                    notes += route_notes(route["name"], self.release_of("route", route["name"]))
            notify = document.get("notify")
            if isinstance(notify, dict) and notify.get("webhook") and "defaults" not in notify:
                notes += webhook_notes(self.release_of("webhook", ""))
        return list(dict.fromkeys(notes))

    def _is_later(self, kind: str, name: str) -> bool:
        """Return whether an item is an agent that was added after the home was marked.

        Marking a home also gave a row to each agent whose code was approved at that time.
        """
        return kind == "agent" and name in self.approved


def route_notes(name: str, release: str | None) -> list[str]:
    changes = []
    if release in OF_0_1:
        changes.append("limits concurrent prompts and refuses overlong ones with Ollama")
        changes.append("sends Claude no temperature")
    if release in OF_0_2:
        changes.append("refuses overlong embedding input with Ollama")
    return [f"model {name}: now {'; '.join(changes)}"] if changes else []


def webhook_notes(release: str | None) -> list[str]:
    note = (
        "[notify]: the webhook's messages now have a sentence with this machine's name and a link"
    )
    return [note] if release in OF_0_2 else []


def named_tables(parent: object, key: str) -> Iterable[dict[str, Any]]:
    """Return the tables with a name in the array `key` of `parent`, which may be any TOML value."""
    tables = parent.get(key) if isinstance(parent, dict) else None
    return [
        table
        for table in (tables if isinstance(tables, list) else ())
        if isinstance(table, dict) and isinstance(table.get("name"), str)
    ]
