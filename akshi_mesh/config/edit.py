"""Change runtime.toml, and keep the owner's comments, order and spelling.

    edit = ConfigEdit(path)
    edit.set((*edit.agent("clerk"), "capabilities", "journal"), True)
    edit.append(("inference", "routes"), {"name": "home", "provider": "ollama"})
    config = edit.check()

`process/config_change.py` saves the result. tomlkit produces the new text. As a safeguard, each
change is also applied to the plain values, and the new text must parse to exactly those values, so
an edit cannot alter the meaning of anything else in the file.
"""

import codecs
import copy
from collections.abc import Mapping
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.container import Container, OutOfOrderTableProxy
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import AoT, Array, InlineTable, Item, String, StringType, Table, Trivia

from akshi_mesh.config.labels import default_rules, has_labels
from akshi_mesh.config.load import DiskFiles, read_config
from akshi_mesh.config.model import Config
from akshi_mesh.config.stale_rules import StaleRule, drop_rules, revived_rules, stale_rules
from akshi_mesh.config.toml_text import KeyPath, decode_text, parse_toml
from akshi_mesh.errors import UsageError
from identity.files import replace_file


class ConfigEdit:
    """Changes to one configuration file, which need not exist. Only `write` touches the disk.

    Raises:
        UsageError: the file cannot be read, or is not TOML.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._data = self._original = self._read()
        text = decode_text(self._data, file=path.name)
        self.values: dict[str, Any] = parse_toml(text, file=path.name)[0]  # with the changes
        self._values_read = self.values  # no copy needed: edits replace `values`
        self._line_end = "\r\n" if "\r\n" in text else "\n"
        self._text = self._text_read = text.replace("\r\n", "\n")
        self.dropped_rules: tuple[str, ...] = ()  # the standing rules that `write` has deleted
        self.dids: dict[str, str] = {}  # lets `write` tell which peer a standing rule is about

    def agent(self, name: str) -> KeyPath:
        """Return the key path of the agent `name`, such as ``("agents", 2)``.

        Raises:
            UsageError: The file has no such agent.
        """
        agents = self.values.get("agents")
        for number, agent in enumerate(agents if isinstance(agents, list) else ()):
            if isinstance(agent, dict) and agent.get("name") == name:
                return ("agents", number)
        why = f"there is no agent {name[:80]!r} in {self.path.name}"
        raise UsageError(why, hint="akshi-node agents list")

    def labels(self, name: str) -> KeyPath | None:
        """Return the key path of an agent's [agents.labels], or None if the agent has no labels.

        Labels that it has by default are written first, so that an edit starts from their rules.
        """
        agent = self.agent(name)
        if not has_labels(self.get(agent)):
            return None
        key_path = (*agent, "labels")
        if self.get(key_path) is None:
            databases = self.get((*agent, "postgres"), [])
            rules = default_rules(table["name"] for table in databases if "name" in table)
            self.set(key_path, {"allow": rules} if rules else {})
        return key_path

    def get(self, key_path: KeyPath, default: Any = None) -> Any:
        """Return a copy of the value at `key_path`, or `default`."""
        found: Any = self.values
        for key in key_path:
            try:
                found = found[key]
            except LookupError, TypeError:
                return default
        return copy.deepcopy(found)

    def set(self, key_path: KeyPath, value: object, *, inline: bool = False) -> None:
        """Set `key_path` to a value.

        A mapping becomes a section, or an inline table if `inline`.
        """
        self._change(key_path, _plain(value), inline=inline)

    def append(self, key_path: KeyPath, value: object) -> None:
        """Append `value` to the array at `key_path`, creating the array if needed.

        A mapping is written as its own section, such as [[agents]].
        """
        if (array := self.get(key_path)) is None:
            self.set(key_path, [value])
        else:
            self.set((*key_path, len(array)), value)

    def remove(self, key_path: KeyPath) -> None:
        """Remove the key, section or element at `key_path`, if it is there."""
        if self.get(key_path) is not None:
            self._change(key_path, None, inline=False)

    @property
    def text(self) -> str:
        """The edited text, with the file's original line endings."""
        return self._text.replace("\n", self._line_end)

    @property
    def is_changed(self) -> bool:
        """Whether any value has changed since the file was read."""
        return self.values != self._values_read

    def check(self) -> Config:
        """Validate and return the edited configuration.

        Raises:
            ConfigError: it is not valid.
        """
        files = DiskFiles(self.path.parent)
        return read_config(self.text, file=self.path.name, files=files, source=str(self.path))

    def write(self) -> Config:
        """Atomically replace the file, and return the new configuration.

        The standing rules that depend on a permission that this edit revokes are deleted too.

        Raises:
            UsageError: The result is invalid, or the file was modified concurrently or is not
                writable. The file is left unchanged.
        """
        config = self.check()
        if dropped := drop_rules(self, self._stale_rules(config)):
            self.dropped_rules = tuple(dict.fromkeys(rule.text for rule in dropped))
            config = self.check()
        if self._read() != self._data:
            raise UsageError(f"{self.path} was modified by another process; run the command again")
        mark = codecs.BOM_UTF8 if self._data.startswith(codecs.BOM_UTF8) else b""
        data = mark + self.text.encode()
        try:
            replace_file(self.path.resolve(), data, like_old=True)
        except OSError as failure:
            raise UsageError(f"{self.path}: {failure.strerror}") from failure
        self._data = data
        return config

    def _stale_rules(self, after: Config) -> list[StaleRule]:
        original = copy.copy(self)
        original.values = self._values_read
        original._text = self._text_read
        try:
            before = original.check().agents
        except UsageError:  # this edit repairs the file; a reload compares with the running agents
            return []
        stale = stale_rules(before, after.agents, self.dids)
        return [*stale, *revived_rules(original, before, after.agents)]

    def undo(self) -> None:
        """Restore the file's original contents, unless it was modified after `write`."""
        with suppress(OSError, UsageError):
            if self._read() == self._data:
                replace_file(self.path.resolve(), self._original, like_old=True)

    def _read(self) -> bytes:
        try:
            return self.path.read_bytes()
        except FileNotFoundError:
            return b""
        except OSError as failure:
            raise UsageError(f"{self.path}: {failure.strerror}") from failure

    def _change(self, key_path: KeyPath, value: Any, *, inline: bool) -> None:
        """Set `key_path` to `value`, or remove it if `value` is None (TOML has no null)."""
        wanted = copy.deepcopy(self.values)
        name = ".".join(key for key in key_path if isinstance(key, str))
        by_hand = UsageError(f"cannot change {name} in {self.path}; change it by hand")
        try:
            _change_values(wanted, key_path, value)
            text = _changed_text(self._text, key_path, value, inline=inline)
            found = parse_toml(text, file=self.path.name)[0]
        except (TOMLKitError, UsageError, LookupError, TypeError, ValueError) as failure:
            raise by_hand from failure
        if _without_empty(found) != _without_empty(wanted):
            raise by_hand
        self.values = found
        self._text = text


def _plain(value: object) -> Any:
    """Convert `value` to the types that a TOML parser returns.

    Raises:
        UsageError: A string cannot be encoded as UTF-8, which happens with some file names.
    """
    if isinstance(value, Mapping):
        return {_plain(key): _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, str):
        try:
            return value.encode().decode()
        except UnicodeEncodeError as failure:
            raise UsageError(f"cannot save the setting: {value!r} is not UTF-8") from failure
    assert isinstance(value, int | float), f"TOML has no {type(value).__name__}"
    return value


def _without_empty(value: Any) -> Any:
    """Return `value` without the keys that hold empty tables or arrays, at any depth.

    Edits are compared in this form, because tomlkit may drop a section that becomes empty.
    """
    if isinstance(value, list):
        return [_without_empty(item) for item in value]
    if isinstance(value, dict):
        kept = {key: _without_empty(item) for key, item in value.items()}
        return {key: item for key, item in kept.items() if item not in ({}, [])}
    return value


def _change_values(values: Any, key_path: KeyPath, value: Any) -> None:
    for key in key_path[:-1]:
        values = values.setdefault(key, {}) if isinstance(values, dict) else values[key]
    _assign(values, key_path[-1], value)


def _assign(parent: Any, key: str | int, value: Any) -> None:
    if value is None:
        del parent[key]
    elif isinstance(key, int) and key == len(parent):
        parent.append(value)
    else:
        parent[key] = value


def _changed_text(text: str, key_path: KeyPath, value: Any, *, inline: bool) -> str:
    document = tomlkit.parse(text if text.endswith("\n") or not text else text + "\n")
    parent: Any = document
    takes_sections = True  # false below an inline table, a dotted key or a plain array
    depth = 0
    while depth < len(key_path) - 1 and (
        isinstance(key_path[depth], int) or key_path[depth] in parent
    ):
        key = key_path[depth]
        takes_sections &= not isinstance(parent[key], InlineTable | Array)
        takes_sections &= not _is_dotted(parent, key)
        if isinstance(parent[key], AoT) and isinstance(parent, OutOfOrderTableProxy):
            # Its sections may be scattered, and a change to their merged view would be lost.
            parent[str(key)] = parent[str(key)]
        parent = parent[key]
        depth = depth + 1
    key = key_path[depth]
    if value is not None:
        if isinstance(key, str) and key in parent and depth == len(key_path) - 1:
            inline |= not isinstance(parent[key], Table | AoT)  # an inline value stays inline
        is_section = takes_sections and (isinstance(parent, AoT) or not inline)
        value = _item(value, inline=not is_section)
        for missing in reversed(key_path[depth + 1 :]):
            value = _item({missing: value}, inline=not takes_sections)
    _assign(parent, key, value)
    return _spaced(text, tomlkit.dumps(document))


def _is_dotted(parent: Any, key: str | int) -> bool:
    """Return whether the table `key` is written with dotted keys, as in ``key.name = 1``."""
    container = parent.value if isinstance(parent, Table) else parent
    body = container.body if isinstance(container, Container) else ()
    return any(name is not None and name.key == key and name.is_dotted() for name, _ in body)


def _item(value: Any, *, inline: bool) -> Any:
    """Convert `value` to a tomlkit item, formatted as sections or inline."""
    if isinstance(value, Item):
        return value
    if isinstance(value, dict):
        table = tomlkit.inline_table() if inline else tomlkit.table()
        for key, element in value.items():
            table[key] = _item(element, inline=inline)
        return table
    if isinstance(value, list):
        as_sections = not inline and value and all(isinstance(element, dict) for element in value)
        array: Any = tomlkit.aot() if as_sections else tomlkit.array()
        for element in value:
            array.append(_item(element, inline=not as_sections))
        return array
    if isinstance(value, str):  # tomlkit writes ESC as \e, which is invalid in TOML 1.0
        written = tomlkit.string(value).as_string()[1:-1]
        parts = (part.replace("\\e", "\\u001b") for part in written.split("\\\\"))
        kind = StringType.SLB
        return String(kind, value, "\\\\".join(parts), Trivia())
    return tomlkit.item(value)


def _spaced(before: str, after: str) -> str:
    """Return the edited TOML text `after`, with blank lines added above its section headers.

    Lines that were already adjacent in the original text `before` stay together.
    """
    lines = after.split("\n")
    old_pairs = set(pairwise(before.split("\n")))
    # Excludes lines inside multiline strings.
    key_lines = set(parse_toml(after, file="")[1].values())
    spaced = lines[:1]
    for number, (last, line) in enumerate(pairwise(lines), 2):
        is_header = number in key_lines and line.startswith("[")
        if is_header and last.strip() and last[0] != "#" and (last, line) not in old_pairs:
            spaced.append("")
        spaced.append(line)
    return "\n".join(spaced)
