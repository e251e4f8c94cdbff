"""The [tasks] section of runtime.toml: retention of sent tasks and of conversations."""

from dataclasses import dataclass
from typing import Annotated, Final

from akshi_mesh.config.section import Fits
from sync.keep import Keep

KEPT_MS_MIN: Final = 10_000  # a waiting caller needs time to read the result
_AN_AGE: Final = Fits(lambda keep: keep.age_ms >= KEPT_MS_MIN, 'an age of "10s" or more')
_AGE_OR_SIZE: Final = Fits(
    lambda keep: keep.age_ms >= KEPT_MS_MIN or keep.size_bytes >= 1_000_000,
    'an age of "10s" or more, or a size of "1MB" or more',
)
CONVERSATIONS_KEPT: Final = Keep.parse("500MB")  # about a thousand conversations of maximum length


@dataclass(frozen=True, slots=True)
class TasksConfig:
    """[tasks]: how long sent tasks and named conversations are kept."""

    #: How long a finished task that this node sent remains available to `task get`.
    keep: Annotated[Keep, _AN_AGE] = Keep.parse("7d")  # noqa: RUF009 - it is frozen
    #: [Retention](agents.md#retention-of-chat-history) of your own devices' named conversations:
    #: the time since the last message, or the total size. With an age, the default size also
    #: applies.
    keep_conversations: Annotated[Keep, _AGE_OR_SIZE] = CONVERSATIONS_KEPT


SECTIONS: Final = {"tasks": TasksConfig}
