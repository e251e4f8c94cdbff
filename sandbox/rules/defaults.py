"""Defaults across releases: whose an agent or a route has, and which ones no hash sees."""

from typing import Final, Literal

# The values of the key `defaults`.
Defaults = Literal["0.1", "0.2", "0.3"]  # the last two mean the same
OLD_DEFAULTS: Final = "0.1"
NEW_DEFAULTS: Final = "0.3"
# Marks a setting that counts for the policy hash only where it is used, so that open questions
# outlast an upgrade.
HASHED_IF_SET: Final = {"hashed_if_set": True}
