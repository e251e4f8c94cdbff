"""Give a restored node addresses on which it can listen on this machine."""

import errno
import socket
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.config.model import LISTEN_DEFAULT, parse_listen
from akshi_mesh.errors import OperatorError
from identity.errors import AkshiError
from identity.files import replace_file

LOOPBACK: Final = "127.0.0.1"
TRIES_MAX: Final = 100  # consecutive ports to try; a nearby port is easier to recognize
_HTTP_SECTIONS: Final = ("dashboard", "clients")


def choose_free_ports(path: Path, reserved: Collection[int]) -> list[str]:
    """Edit the runtime.toml at `path` to avoid unusable and `reserved` ports.

    Return a note about each change. An invalid file is left as it is, for `config check` to report.
    """
    try:
        edit = ConfigEdit(path)
        notes = list(_change_ports(edit, set(reserved)))
        if edit.is_changed:  # without validating it, since certificates may still be missing
            replace_file(path, edit.text.encode())
    except OperatorError, AkshiError, ValueError, TypeError:
        return []
    return notes


def _change_ports(edit: ConfigEdit, taken: set[int]) -> Iterator[str]:
    configured = edit.get(("mesh", "listen"))
    address = LISTEN_DEFAULT if configured is None else parse_listen(str(configured))
    if address is not None:
        is_other_machine = _bind_error(address.host, 0) == errno.EADDRNOTAVAIL
        host = LOOPBACK if is_other_machine else address.host
        port = _free_port(address.port, taken)
        if (host, port) != (address.host, address.port):
            listen = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            edit.set(("mesh", "listen"), listen)
            yield f"the node now listens on {listen}, since {address} is not available here"
    for section in _HTTP_SECTIONS:
        old = edit.get((section, "port"))
        if type(old) is not int:  # `isinstance` would also accept a boolean
            continue
        port = _free_port(old, taken)
        if port != old:
            edit.set((section, "port"), port)
            yield f"[{section}] now has the port {port}, since {old} is not available here"


def _free_port(wanted: int, taken: set[int]) -> int:
    """Return the first free port from `wanted` on and add it to `taken`, or else `wanted`."""
    if not wanted:  # port 0 lets the kernel choose
        return wanted
    for port in range(wanted, min(wanted + TRIES_MAX, 1 << 16)):
        if port not in taken and not _bind_error("", port):
            taken.add(port)
            return port
    return wanted


def _bind_error(host: str, port: int) -> int | None:
    """Return the errno of an attempt to bind to the address, or None if it succeeds."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as the node does
            probe.bind((host, port))
    except OSError as failure:
        return failure.errno
    return None
