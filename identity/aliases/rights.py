"""The legacy `identity.rights` module. Use `identity.trust` instead."""

from identity.trust import ACTS, TARGET_LENGTH_MAX, Right, matches
