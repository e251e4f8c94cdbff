"""[notify] in runtime.toml: where the node sends notifications."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

from identity.cbor import Between, Length
from sandbox.rules.endpoint import Url

Format = Literal["json", "text"]
Event = Literal["approval", "question", "end", "failure"]


@dataclass(frozen=True, slots=True)
class NotifyConfig:
    """[notify]: a webhook, desktop notifications, or both.

    `name` identifies this node in notifications. `details` adds text that may be private.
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
        """Whether any destination is configured."""
        return self.webhook is not None or self.desktop


SECTIONS: Final = {"notify": NotifyConfig}
