"""The reasons why a file cannot be stored or read."""

from akshi_mesh.api.errors import Damaged, Denied, Unavailable


class FilesFull(Denied):
    """The file does not fit into its quota, or on the disk."""


class FileHasSecret(Denied):
    """The file contains the value of one of this node's secrets."""


class FileNotAvailable(Unavailable):
    """This node has the entry, but not yet its file."""


class WrongBytes(Damaged):
    """The received bytes are not those that the entry describes."""
