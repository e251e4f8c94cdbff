"""Tell the user of `agents add` how an agent's database and storage drivers can reach a server."""

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.errors import UsageError
from sandbox.errors import InvalidAgent

_FILES_MAX: Final = 500  # read for each project; its drivers appear in the first few
_FILE_BYTES_MAX: Final = 256 << 10
_MANIFESTS: Final = re.compile(r"pyproject\.toml|package\.json|requirements[\w.-]*\.txt|go\.mod")
_NOT_OWN: Final = frozenset({"node_modules", "venv", "__pypackages__", "site-packages", "tests"})
_WORD: Final = re.compile(r"[a-z][a-z0-9]*")
# In source files, only imports, inline requirements and URL schemes name a driver.
_MENTION: Final = re.compile(
    r"^[ \t]*(?:import (\w[\w ,.]*)|from (\w+))|^# {1,8}(\".*|dependencies = .*)|[\"']([a-z0-9+]{1,32})://",
    re.M,
)
_POSTGRES: Final = frozenset({"psycopg", "psycopg2", "asyncpg", "pg8000", "postgresql", "postgres"})
_POSTGRES_PACKAGES: Final = frozenset({"pg", "pgx"})  # too short to mean anything in source files
_S3: Final = frozenset({"boto3", "aioboto3", "s3fs", "s3"})
_UNREACHABLE: Final = {
    "Redis": frozenset({"redis", "aioredis", "ioredis"}),
    "MySQL": frozenset({"mysql", "mysql2", "pymysql", "mysqldb", "mysqlclient", "aiomysql"}),
}


def note_drivers(agent: str, source: Path, url_env: Sequence[str] = ()) -> None:
    """Print the commands that connect the drivers which the project at `source` uses."""
    words = drivers_in(source)
    if url_env or words & (_POSTGRES | _POSTGRES_PACKAGES):
        output.note(f"{agent} seems to use PostgreSQL; the node can log in for it:")
        for variable in url_env or ("DATABASE_URL",):
            output.hint(
                f"akshi-node agents allow {agent} postgres:NAME "
                f"--url postgresql://ROLE@HOST/DATABASE --url-env {variable}"
            )
    if words & _S3:
        output.note(f"{agent} seems to use S3; the node can sign its requests:")
        output.hint(
            f"akshi-node agents allow {agent} s3://BUCKET/PREFIX/ --url URL --region REGION"
        )
    for service, drivers in _UNREACHABLE.items():
        if words & drivers:
            output.note(f"{agent} seems to use {service}, which an agent cannot reach")


@contextmanager
def advising_url_env(source: Path, url_env: Sequence[str]) -> Iterator[None]:
    """If the test run in the block fails, name the usual cause for a project with PostgreSQL."""
    try:
        yield
    except InvalidAgent, UsageError:
        if not url_env and drivers_in(source) & (_POSTGRES | _POSTGRES_PACKAGES):
            output.note(
                "if the agent reads a PostgreSQL URL from its environment as it starts, reserve "
                "that variable, as in --url-env DATABASE_URL"
            )
        raise


def drivers_in(source: Path) -> set[str]:
    """Return the words in a project's requirements, imports and URL schemes, in lowercase."""
    words: set[str] = set()
    for path in islice(_own_files(source), _FILES_MAX):
        with suppress(OSError), path.open("rb") as file:  # this is only advice
            text = file.read(_FILE_BYTES_MAX).decode("latin-1").lower()
            if path.suffix == ".py":
                mentions = " ".join("".join(found) for found in _MENTION.findall(text))
                words |= {*_WORD.findall(mentions)} - _POSTGRES_PACKAGES
            else:
                words.update(_WORD.findall(text))
    return words


def _own_files(source: Path) -> Iterator[Path]:
    if source.is_file():
        yield from [source] if source.suffix == ".py" else []
    for folder, folders, names in os.walk(source):
        folders[:] = sorted(name for name in folders if name not in _NOT_OWN and name[0] != ".")
        wanted = (name for name in names if name.endswith(".py") or _MANIFESTS.fullmatch(name))
        yield from filter(Path.is_file, (Path(folder, name) for name in sorted(wanted)))
