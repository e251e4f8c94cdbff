"""[tasks] of runtime.toml: how long a node keeps the tasks that it has sent."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.section import Fits
from sync.keep import Keep

KEPT_MS_MIN: Final = 10_000  # whoever waits for an answer must find it
_AN_AGE: Final = Fits(lambda keep: keep.age_ms >= KEPT_MS_MIN, 'an age of "10s" or more')
_AGE_OR_SIZE: Final = Fits(
    lambda keep: keep.age_ms >= KEPT_MS_MIN or keep.size_bytes >= 1_000_000,
    'an age of "10s" or more, or a size of "1MB" or more',
)
CONVERSATIONS_KEPT: Final = Keep.parse("500MB")  # about a thousand conversations of maximum length


@dataclass(frozen=True, slots=True)
class TasksConfig:
    """[tasks]: a sent task and its answer are deleted when it has ended for `keep`."""

    keep: Annotated[Keep, _AN_AGE] = Keep.parse("7d")  # noqa: RUF009 - it is frozen
    keep_conversations: Annotated[Keep, _AGE_OR_SIZE] = CONVERSATIONS_KEPT


SECTIONS: Final = {"tasks": TasksConfig}
