"""An agent's self-reported description, skills and schemas, with size limits.

Source: A2A 1.0.0, sections 4.4.1 and 4.4.5; version 0.3 has the same fields.
"""

import json
import re
from dataclasses import dataclass
from typing import Any, Final, Self

from sandbox.formats.a2a.protocol import Json
from sandbox.formats.plain_text import truncate

# Models read these for every agent that they can choose from, so keep them short.
DESCRIPTION_CHARS_MAX: Final = 1_024
NAME_CHARS_MAX: Final = 128  # also applies to IDs and tags
EXAMPLE_CHARS_MAX: Final = 256
SKILLS_MAX: Final = 32
LISTED_MAX: Final = 8  # tags or examples per skill
# Whitespace, control characters, bidi controls and surrogates.
_BLANKS: Final = re.compile(r"[\s\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]+")


@dataclass(frozen=True, slots=True)
class Skill:
    """One thing that an agent can do. `id` and `description` default to the name."""

    name: str
    description: str = ""
    id: str = ""
    tags: tuple[str, ...] = ()
    examples: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if not self.name.strip():
            raise ValueError("a skill needs a name")
        for key, texts, chars_max in (
            ("name", (self.name,), NAME_CHARS_MAX),
            ("description", (self.description,), DESCRIPTION_CHARS_MAX),
            ("id", (self.id,), NAME_CHARS_MAX),
            ("tags", self.tags, NAME_CHARS_MAX),
            ("examples", self.examples, EXAMPLE_CHARS_MAX),
        ):
            if len(texts) > LISTED_MAX:
                raise ValueError(f"a skill can have at most {LISTED_MAX} {key}")
            if any(len(text) > chars_max for text in texts):
                raise ValueError(f"{key} of a skill: expected at most {chars_max} characters")

    def as_json(self) -> Json:
        """Return the fields that are not empty."""
        found = {"id": self.id, "name": self.name, "description": self.description}
        lists = {"tags": list(self.tags), "examples": list(self.examples)}
        return {key: value for key, value in (*found.items(), *lists.items()) if value}


@dataclass(frozen=True, slots=True)
class Profile:
    """An agent's description, skills and schemas (as JSON text). All are optional."""

    description: str = ""
    skills: tuple[Skill, ...] = ()
    schemas: str = ""

    @property
    def parsed_schemas(self) -> dict[str, Json]:
        """`input_schema` and `output_schema`, if they are known."""
        return dict(json.loads(self.schemas)) if self.schemas else {}

    @classmethod
    def read(cls, card: Json) -> Self:
        r"""Read the profile from an untrusted card, reducing each string to one bounded line.

        >>> Profile.read({"description": " Says\n it", "skills": [7, {"id": "say"}]})
        ... # doctest: +ELLIPSIS
        Profile(description='Says it', skills=(Skill(name='say', description='say', id='say', ...)
        """
        skills = (_skill(entry) for entry in _list(card.get("skills"), SKILLS_MAX))
        description = _line(card.get("description"), DESCRIPTION_CHARS_MAX)
        return cls(description, tuple(skill for skill in skills if skill))

    def as_json(self) -> Json:
        """Return the profile as agent card fields."""
        return {
            "description": self.description,
            "skills": [skill.as_json() for skill in self.skills],
        }

    def over(self, other: Profile) -> Profile:
        """Return this profile with its empty fields filled in from `other`."""
        return Profile(
            self.description or other.description,
            self.skills or other.skills,
            self.schemas or other.schemas,
        )


def _skill(found: object) -> Skill | None:
    if not isinstance(found, dict):
        return None
    id = _line(found.get("id"), NAME_CHARS_MAX)
    name = _line(found.get("name"), NAME_CHARS_MAX) or id
    if not name:
        return None
    return Skill(
        name,
        _line(found.get("description"), DESCRIPTION_CHARS_MAX) or name,
        id or name,
        _lines(found.get("tags"), NAME_CHARS_MAX),
        _lines(found.get("examples"), EXAMPLE_CHARS_MAX),
    )


def _lines(found: object, chars_max: int) -> tuple[str, ...]:
    return tuple(filter(None, (_line(item, chars_max) for item in _list(found, LISTED_MAX))))


def _list(found: object, count_max: int) -> list[Any]:
    return found[:count_max] if isinstance(found, list) else []


def _line(found: object, chars_max: int) -> str:
    text = _BLANKS.sub(" ", found[: 2 * chars_max]).strip() if isinstance(found, str) else ""
    return truncate(text, chars_max)
