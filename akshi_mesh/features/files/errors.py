"""The reasons why a file cannot be stored or read."""

from akshi_mesh.api.errors import Damaged, Denied
from akshi_mesh.api.errors import FileNotAvailable as FileNotAvailable  # noqa: PLC0414


class FilesFull(Denied):
    """The file does not fit into its quota, or on disk."""


class FileHasSecret(Denied):
    """The file contains the value of one of this node's secrets."""


class WrongBytes(Damaged):
    """The received or stored bytes are not those that the entry describes."""


def file_damaged(name: str) -> Damaged:
    return Damaged(
        f"the file {name!r} is damaged: its bytes do not match the hash in its entry",
        hint="try again once the node has fetched it from a peer; see: akshi-node status",
    )
