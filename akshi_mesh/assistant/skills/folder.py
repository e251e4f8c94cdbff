"""Find the skills in a directory, and read their files. Everything here blocks.

The files may come from anyone. Symlinks within a skill are never followed, because one could turn
the owner's private key into a reference file.
"""

import hashlib
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

from akshi_mesh.assistant.skills.front_matter import fields_of
from akshi_mesh.errors import UsageError
from sandbox.errors import InvalidAgent
from sandbox.formats.plain_text import truncate
from sandbox.formats.text_encoding import UncertainEncoding, document_encoding
from sandbox.rules.skill_pins import SKILL_NAME, SKILLS_MAX
from sandbox.runtimes.files import read_file, walk_folder
from sandbox.runtimes.python.source import HOME_MARK

MAIN: Final = "SKILL.md"
DESCRIPTION_CHARS_MAX: Final = 1_024  # the limit in the Agent Skills specification
TEXT_BYTES_MAX: Final = 256 << 10  # per text file; a long published SKILL.md has 52 KB
FILES_MAX: Final = 1_000  # per skill
BYTES_MAX: Final = 16 << 20  # per skill; some bundle a few megabytes of fonts or schemas
DIRECTORIES_MAX: Final = 20_000  # searched for skills, in case the path is a whole disk
_NOT_SEARCHED: Final = frozenset({".git", "node_modules", "__pycache__"})
_SCRIPT_SUFFIXES: Final = (".py", ".sh", ".js", ".mjs", ".ts", ".ps1", ".rb")


class InvalidSkill(Exception):
    """A directory has a `SKILL.md`, but cannot be used as a skill."""


@dataclass(frozen=True)
class SkillFolder:
    """A skill that was read from disk.

    Attributes:
        files: The contents of its files, by relative path.
        executables: The paths of the files that may be run.
        links: The paths of the symlinks and special files, which were left out.
    """

    name: str
    description: str
    files: Mapping[str, bytes]
    executables: frozenset[str] = frozenset()
    links: tuple[str, ...] = ()

    @cached_property
    def digest(self) -> str:
        """A SHA-256 over all files, which shows whether they changed since a preview."""
        hashes = sorted((path, hashlib.sha256(data).digest()) for path, data in self.files.items())
        return hashlib.sha256(ascii((self.name, hashes)).encode()).hexdigest()

    @cached_property
    def texts(self) -> dict[str, str]:
        """The files that a model can read, by relative path."""
        texts = {}
        for path, data in self.files.items():
            with suppress(UncertainEncoding):  # the owner is told which files are unreadable
                if path.isprintable() and (text := _text_of(data)) is not None:
                    texts[path] = text
        return texts

    @property
    def has_scripts(self) -> bool:
        return any(path.endswith(_SCRIPT_SUFFIXES) for path in self.files) or bool(self.executables)


def find_skills(top: Path) -> tuple[list[SkillFolder], list[str]]:
    """Return the skills in or below `top`, and a reason for each one that cannot be used.

    Raises:
        UsageError: `top` has no usable skill, or too many.
    """
    top = top.parent if top.name.lower() == MAIN.lower() and top.is_file() else top
    if not top.is_dir():
        raise UsageError(f"could not read skills from {top}: it is not a directory")
    skills: dict[str, SkillFolder] = {}
    problems = []
    for folder in _skill_folders(top):
        try:
            skill = read_skill(folder)
        except InvalidSkill as invalid:
            problems.append(f"{folder}: {invalid}")
            continue
        if skills.setdefault(skill.name, skill).digest != skill.digest:
            problems.append(f"{folder}: another skill is also named {skill.name}")
        if len(skills) > SKILLS_MAX:
            raise UsageError(f"{top} has more than {SKILLS_MAX} skills; add some of its folders")
    if not skills:
        why = problems[0] if problems else f"no folder in it has a {MAIN}"
        raise UsageError(f"could not read skills from {top}: {why}")
    return list(skills.values()), problems


def _skill_folders(top: Path) -> Iterator[Path]:
    for number, (directory, inside, _) in enumerate(os.walk(top)):
        if number == DIRECTORIES_MAX or len(Path(directory).parts) > len(top.parts) + 32:
            raise UsageError(f"{top} is too large to search; name the folder with the skills")
        if _main_file(Path(directory)):
            inside.clear()
            yield Path(directory)
            continue
        inside[:] = sorted(set(inside) - _NOT_SEARCHED)
        # Skill installers link to their skills. `os.walk` does not follow links.
        linked = (Path(directory, name) for name in inside)
        yield from (path for path in linked if path.is_symlink() and _main_file(path))


def _main_file(folder: Path) -> str:
    return next((name for name in (MAIN, MAIN.lower()) if os.path.lexists(folder / name)), "")


def read_skill(folder: Path) -> SkillFolder:
    """Read the skill in `folder`. Raises InvalidSkill."""
    try:
        files, executables, links = _read_files(folder)
    except InvalidAgent as invalid:
        raise InvalidSkill(invalid.why) from invalid
    except OSError as failure:
        raise InvalidSkill(f"could not read {failure.filename}: {failure.strerror}") from failure
    data = files.pop(_main_file(folder), None)
    try:
        text = None if data is None else _text_of(data)
    except UncertainEncoding as uncertain:
        raise InvalidSkill(f"{MAIN}: {uncertain}; save it as UTF-8") from uncertain
    if data is None or text is None:
        raise InvalidSkill(
            f"{MAIN} must be a regular text file of at most {TEXT_BYTES_MAX >> 10} KiB"
        )
    fields = fields_of(text)
    if not fields.get("description"):
        raise InvalidSkill(f"{MAIN} must start with front matter that has a description")
    name = re.sub(r"[\s_:]+", "-", (fields.get("name") or folder.resolve().name).lower())
    if not SKILL_NAME.fullmatch(name):
        raise InvalidSkill(f"the name {name[:80]!r} must be 1 to 64 letters, digits and hyphens")
    description = truncate(fields["description"], DESCRIPTION_CHARS_MAX)
    return SkillFolder(
        name, description, {MAIN: data, **files}, frozenset(executables), tuple(links)
    )


def _read_files(folder: Path) -> tuple[dict[str, bytes], list[str], list[str]]:
    """Return a skill's (files, executable paths, links). Hidden files are left out."""
    files: dict[str, bytes] = {}
    executables = []
    links = []
    size_bytes = 0
    for directory, inside, names in walk_folder(folder):
        if Path(directory, HOME_MARK).exists():
            raise InvalidSkill("it contains a node's home; move the skill into its own folder")
        inside[:] = sorted(name for name in set(inside) - _NOT_SEARCHED if name[0] != ".")
        for name in (*inside, *sorted(name for name in names if name[0] != ".")):
            path = Path(directory, name)
            relative = str(path.relative_to(folder))
            if path.is_symlink() or not (path.is_file() or path.is_dir()):
                links.append(relative)
            elif path.is_file():
                files[relative] = read_file(path, bytes_max=BYTES_MAX)
                size_bytes += len(files[relative])
                executables += [relative] if os.access(path, os.X_OK) else []
            if len(files) > FILES_MAX or size_bytes > BYTES_MAX:
                raise InvalidSkill(f"it has over {FILES_MAX} files or {BYTES_MAX >> 20} MiB")
    return files, executables, links


def _text_of(data: bytes) -> str | None:
    """Decode a file. Return None if it is binary or too long. Raises UncertainEncoding."""
    if len(data) > TEXT_BYTES_MAX:
        return None
    try:
        text = data.decode(document_encoding(data))
    except UnicodeDecodeError:
        return None
    return None if "\0" in text else text.replace("\r\n", "\n")
