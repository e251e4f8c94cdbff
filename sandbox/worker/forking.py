"""Fork a template, and drop the template's extra privileges in the child.

Python writes to every object that it touches, so each function that a fork runs triggers
copy-on-write. To minimize that, the template prepares the fork's system calls in advance.
"""

import ctypes
import os
import resource
import signal
import socket
import struct
from typing import Final

from sandbox.kernel import libc, seccomp
from sandbox.worker import child, confine

_NO_PID: Final = 0x7FFF_FFFE  # a placeholder for the fork's PID in its filter
_WORD: Final = struct.Struct("=I")
_RIGHTS_BYTES: Final = socket.CMSG_LEN(_WORD.size)  # for one descriptor
_NOTHING: Final = bytes(16)  # a struct rlimit of zero


class Forking:
    """Forks a Python agent's pre-initialized (template) process on request.

    `files` are the file descriptors that each child must close.
    """

    def __init__(
        self, lock: seccomp.Table, requests: socket.socket, files: tuple[int, ...]
    ) -> None:
        numbers = seccomp.forking_numbers(lock)
        program = seccomp.after_fork(lock, own_pid=_NO_PID)
        self._requests = requests
        self._number = ctypes.c_ulong()  # the request number
        self._filter, head = seccomp.assembled(program)
        self._pid_at = self._filter.raw.index(_WORD.pack(_NO_PID))
        self._clone = libc.prepared(numbers.clone, seccomp.CLONE_FLAGS, 0, 0, 0, 0)
        # This call also identifies the fork to the zygote; see `fork_permits`.
        dies_with_zygote = (libc.PR_SET_PDEATHSIG, signal.SIGKILL, self._number, 0, 0)
        self._shutting = (
            *(libc.prepared(lock.numbers["close"], fd) for fd in (*files, requests.fileno())),
            libc.prepared(numbers.prctl, *dies_with_zygote),
            libc.prepared(numbers.prlimit64, 0, resource.RLIMIT_NPROC, _NOTHING, None),
            libc.prepared(numbers.prlimit64, 0, resource.RLIMIT_NOFILE, _NOTHING, None),
            libc.prepared(lock.numbers["seccomp"], seccomp.SET_MODE_FILTER, 0, head),
        )

    def fork_on_request(self) -> int:
        """Fork once for each request.

        This loops forever in the parent, and returns in each child.

        The child is fully sandboxed by then, and gets the descriptor of its socket to the node.
        Raises `NodeGone` in the parent if the fork server exits.
        """
        while True:
            data, rights, _, _ = self._requests.recvmsg(_WORD.size, _RIGHTS_BYTES)
            if not rights:
                raise confine.NodeGone
            channel: int = _WORD.unpack(rights[0][2])[0]
            self._number.value = int.from_bytes(data)
            if self._clone() == 0:  # on failure, the zygote sees EOF on the channel
                break
            os.close(channel)
        try:
            _WORD.pack_into(self._filter, self._pid_at, os.getpid())
            for call in self._shutting:
                if call() != 0:
                    os._exit(child.EXIT_BUG)
        except BaseException:  # guest code must never run partially confined
            os._exit(child.EXIT_BUG)
        return channel
