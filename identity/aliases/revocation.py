"""The legacy `identity.revocation` module. Use `identity.attestation` instead."""

from identity.attestation import open_revocation, seal_revocation
