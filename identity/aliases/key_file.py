"""The legacy `identity.key_file` module. Use `identity.keys` instead."""

from identity.keys import BOX_NONCE_BYTES as NONCE_BYTES
from identity.keys import FILE_BYTES_MAX, SALT_BYTES
from identity.keys import plain_pem as write_plain
from identity.keys import read_pem as read
from identity.keys import sealed_pem as write_sealed
