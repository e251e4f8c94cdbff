"""The legacy `identity.did` module. Use `identity.keys` instead."""

from identity.keys import PUBLIC_KEY_BYTES, Did
