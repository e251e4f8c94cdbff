"""[notify] in runtime.toml: where the node sends notifications."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

from identity.cbor import Between, Length
from sandbox.rules.endpoint import Url

Format = Literal["json", "text"]
Event = Literal["approval", "question", "end", "failure"]


@dataclass(frozen=True, slots=True)
class NotifyConfig:
    """[notify]: a webhook, desktop notifications, or both."""

    #: Receives a POST for each batch of messages.
    webhook: Url | None = None
    #: `"json"` sends `{"title", "text", "ids", "task_ids", "node", "url"}`. `"text"` sends plain
    #: text with ntfy's `Title` and `Click` headers.
    format: Format = "json"
    #: Show the number of new requests with `notify-send`, but not their content, which other users
    #: could read in the process list.
    desktop: bool = False
    #: The node's name in messages. Default: the host name
    name: Annotated[str | None, Length(1, 64)] = None
    #: Notify of approval requests, agents' questions, the end of long tasks, or failures of
    #: unattended tasks. `notify set` enables all four.
    events: tuple[Event, ...] = ("approval",)
    #: The shortest task that triggers `"end"`.
    long_task_secs: Annotated[int, Between(1, 86_400)] = 120
    #: Include text that may be private, and the values of a single request of up to 1,000
    #: characters, each cut at 400.
    details: bool = False

    @property
    def is_on(self) -> bool:
        """Whether any destination is configured."""
        return self.webhook is not None or self.desktop


SECTIONS: Final = {"notify": NotifyConfig}
