"""Compatibility alias: `stored.py` had this name in the first release."""

from testnet.world.stored import *  # noqa: F403
