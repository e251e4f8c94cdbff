"""The legacy `identity.cose` module. Use `identity.envelope` instead."""

from identity.envelope import Sign1, byte_string, to_be_signed
from identity.envelope import join_sign1 as join
from identity.envelope import split_sign1 as split
