"""The values of the key `defaults`: the release whose defaults an agent or a route has."""

from typing import Final, Literal

Defaults = Literal["0.1", "0.2", "0.3"]  # the last two mean the same
OLD_DEFAULTS: Final = "0.1"
NEW_DEFAULTS: Final = "0.3"
