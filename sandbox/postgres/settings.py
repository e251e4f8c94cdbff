"""The server's settings in a startup packet: which may pass, and the syntax of `options`.

A packet carries a setting as a parameter of its own, or inside `options`, which is a command line
for the server. Proxies and poolers treat the two forms differently: Neon's proxy forwards `options`
and silently drops most parameters. So a setting must keep its form.

A role can `SET` almost anything after its login, so refusing a setting here protects nothing,
unless it decides who logs in and where, or takes effect before the role check.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from sandbox.postgres.errors import NOT_PERMITTED, StartupRefused

# With these, a hosting provider's proxy chooses the server, which then gets the password.
ROUTING_NAMES: Final = ("endpoint", "project", "cluster", "reference")
# These load code. Only a role that the role check refuses may set them, but that check comes later.
LIBRARY_NAMES: Final = (
    "dynamic_library_path",
    "extension_control_path",
    "session_preload_libraries",
)
_HIDES_ROLE: Final = "session_authorization"  # a superuser would pass the role check as another
_LOGIN_NAMES: Final = ("user", "database", "role", _HIDES_ROLE, "replication", "options")
REFUSED_NAMES: Final = (*_LOGIN_NAMES, *ROUTING_NAMES, *LIBRARY_NAMES)

# Only ASCII, so that no server's case folding can turn a name into a refused one.
_NAME: Final = re.compile(rb"[A-Za-z_][\w$.]*")
_NEEDS_ESCAPE: Final = re.compile(rb"[\s\\]")
# Escapes cannot make every reader see one value. A proxy may search the whole line for its option,
# and in some locales, the server takes a byte of a UTF-8 character for a space.
_NEVER_IN_VALUES: Final = (_HIDES_ROLE, *ROUTING_NAMES, *LIBRARY_NAMES)
_SHOWN_CHARS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class ServerSetting:
    """A setting that a driver may send. The constructor raises `StartupRefused` for any other."""

    name: bytes
    value: bytes

    def __post_init__(self) -> None:
        if not _NAME.fullmatch(self.name):
            raise _refused(f"the startup parameter {_shown(self.name)} is not a setting's name")
        if self.key in REFUSED_NAMES:
            raise _refused(f"the startup parameter {_shown(self.name)} is not allowed")

    @property
    def key(self) -> str:
        """The name in lower case, because the server ignores the case."""
        return self.name.decode().lower()


def parse_options(line: bytes) -> tuple[ServerSetting, ...]:
    """Return the settings in a driver's `options`, or raise `StartupRefused`."""
    settings = tuple(ServerSetting(name, value) for name, value in _assignments(line))
    for setting in settings:
        folded = setting.value.lower().replace(b"-", b"_").decode("latin-1")
        for name in _NEVER_IN_VALUES:
            if f"{name}=" in folded:
                raise _refused(f"a value in options may not contain '{name}='")
    return settings


def format_options(settings: Iterable[ServerSetting]) -> bytes:
    """Return a command line from which the server reads exactly `settings`."""
    return b" ".join(
        b"-c %s=%s" % (setting.name, _NEEDS_ESCAPE.sub(rb"\\\g<0>", setting.value))
        for setting in settings
    )


def owner_options(line: str) -> dict[str, bytes]:
    """Return the values in the `options` of the owner's URL, by their names in lower case.

    Unlike a driver, the owner may choose the server behind a proxy, and a default role.

    Raises:
        StartupRefused: Its message quotes the line.
    """
    values = {}
    for name, value in _assignments(line.encode(), bare_names=ROUTING_NAMES):
        key = name.decode("latin-1").lower()
        if key not in (*ROUTING_NAMES, "role"):
            ServerSetting(name, value)
        values[key] = value
    return values


def _assignments(line: bytes, bare_names: tuple[str, ...] = ()) -> Iterator[tuple[bytes, bytes]]:
    """Parse `-c NAME=VALUE` and `--NAME=VALUE`, and also `NAME=VALUE` for `bare_names`."""
    words = filter(None, _split(line))
    for word in words:
        if word == b"-c":
            assignment = next(words, b"")
        elif word.startswith((b"-c", b"--")):
            assignment = word[2:]
        elif word.partition(b"=")[0].decode("latin-1") in bare_names:
            assignment = word
        else:
            assignment = b""
        name, equals, value = assignment.partition(b"=")
        if not equals:
            raise _refused(f"options may only have -c NAME=VALUE, but has {_shown(word)}")
        yield name.replace(b"-", b"_"), value


def _split(line: bytes) -> Iterator[bytes]:
    """Split at each space, unless a backslash escapes it."""
    word = bytearray()
    chars = (bytes([byte]) for byte in line)
    for char in chars:
        if char.isspace():
            yield bytes(word)
            word.clear()
        else:
            word += next(chars, b"") if char == b"\\" else char
    yield bytes(word)


def _refused(why: str) -> StartupRefused:
    return StartupRefused(why, sqlstate=NOT_PERMITTED)


def _shown(word: bytes) -> str:
    return ascii(word[:_SHOWN_CHARS_MAX].decode("latin-1"))
