"""Errors that the command line shows to an operator, with their exit codes.

    OperatorError       base class: a message, a hint and an exit code
      UsageError        2: the command line or the configuration is wrong
      Refused           3: the caller is not allowed to do this
      Unreachable       4: the peer or the local node does not answer
      CommandFailed           5: the command worked and found a problem

Raise one of them in a command. An operation raises a subclass from `api/errors.py`, which also has
an HTTP status. `program/main.py` catches them, prints message and hint, and exits with the code. It
does the same for an `AkshiError` of a lower package; a bug has the exit code 1.
"""


class OperatorError(Exception):
    """An error whose message is one line for a person; `hint` is a command that helps, or empty."""

    exit_code = 2
    hint = ""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        if hint:
            self.hint = hint


class UsageError(OperatorError):
    """The command line or the configuration is wrong."""


class Refused(OperatorError):
    """The request is not allowed: no trust, no grant, a wrong token or a full queue."""

    exit_code = 3


class Unreachable(OperatorError):
    """The local node does not run, or the peer does not answer."""

    exit_code = 4


class CommandFailed(OperatorError):
    """The command worked, and its result is a problem: a failed check or task, damaged data."""

    exit_code = 5


BadNews = CommandFailed  # Programs written for 0.4 and earlier catch it by this name.
