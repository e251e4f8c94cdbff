"""The reasons why a file cannot be stored or read."""

from akshi_mesh.api.errors import Damaged, Denied
from akshi_mesh.api.errors import FileNotAvailable as FileNotAvailable  # noqa: PLC0414


class FilesFull(Denied):
    """The file does not fit into its quota, or on disk."""


class FileHasSecret(Denied):
    """The file contains the value of one of this node's secrets."""


class WrongBytes(Damaged):
    """The received bytes are not those that the entry describes."""
