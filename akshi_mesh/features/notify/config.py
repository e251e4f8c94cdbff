"""[notify] in runtime.toml: where the node says that something waits for a person."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

from identity.cbor import Between, Length
from sandbox.rules.endpoint import Url

Format = Literal["json", "text"]
Event = Literal["approval", "question", "end"]


@dataclass(frozen=True, slots=True)
class NotifyConfig:
    """[notify]: a web address that gets a message, notifications on this desktop, or both.

    `name` is this node in messages. With `details`, a message has the values of a request.
    """

    webhook: Url | None = None
    format: Format = "json"
    desktop: bool = False
    name: Annotated[str | None, Length(1, 64)] = None
    events: tuple[Event, ...] = ("approval",)
    long_task_secs: Annotated[int, Between(1, 86_400)] = 120
    details: bool = False

    @property
    def is_on(self) -> bool:
        """Return True if messages go anywhere."""
        return self.webhook is not None or self.desktop


SECTIONS: Final = {"notify": NotifyConfig}
