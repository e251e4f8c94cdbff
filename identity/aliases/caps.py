"""The legacy `identity.caps` module. Use `identity.trust` instead."""

from identity import aliases  # gives the classes their old methods
from identity.trust import (
    CAPS_MAX,
    MICRO_MAX,
    NOTHING,
    SCOPE_CHARS_MAX,
    SELF,
    SPEND,
    Capability,
    CapRight,
    DailySpend,
    Scope,
)

CAPABILITIES = tuple(sorted(map(str, Capability)))
