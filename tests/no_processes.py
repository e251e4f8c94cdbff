"""Fail a test that starts a process, by any method."""

import os
import subprocess
from contextlib import contextmanager

import pytest

ADVICE = 'this test starts a process: give its file pytestmark = pytest.mark.slow("processes")'
# `platform` and `ctypes` run these once, in whichever test comes first.
STDLIB_COMMANDS = (["uname", "-p"], ["/sbin/ldconfig", "-p"])
_POPEN = subprocess.Popen.__init__


def _refuse(*arguments, **options):
    pytest.fail(ADVICE)


def _start(process, args, *arguments, **options):
    if args not in STDLIB_COMMANDS:
        _refuse()
    _POPEN(process, args, *arguments, **options)


def _with_subclasses(kind):
    yield kind
    for subclass in kind.__subclasses__():
        yield from _with_subclasses(subclass)


@contextmanager
def refused():
    """Within the block, each start of a process fails the test."""
    with pytest.MonkeyPatch.context() as patch:
        for kind in _with_subclasses(subprocess.Popen):  # such as `Fork`
            patch.setattr(kind, "__init__", _start)
        for name in ("fork", "forkpty", "posix_spawnp", "system"):
            patch.setattr(os, name, _refuse)
        yield
