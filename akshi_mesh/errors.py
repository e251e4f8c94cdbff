"""User-facing errors and their exit codes.

    OperatorError       base class with a message, a hint and an exit code
      UsageError        2: the command line or the configuration is invalid
      Refused           3: the caller does not have permission
      Unreachable       4: the peer or the local node did not respond
      CommandFailed     5: the command ran and found a problem

Commands raise these directly. Operations raise the subclasses in `api/errors.py`, which add an HTTP
status. `program/main.py` prints the message and hint and exits with the code, and does the same for
an `AkshiError` from a lower-level package. Internal errors exit with code 1.
"""

NO_ASSISTANT = "the built-in assistant is not installed on this node"


class Error(Exception):
    """The base class of the client's errors.

    Attributes:
        hint: What to do next, or empty.
        may_have_run: For an error about a task, false only if the agent is known not to have
            received it.
    """

    hint = ""
    may_have_run = True

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        if hint:
            self.hint = hint

    def __reduce__(self) -> tuple[object, ...]:
        # By default, unpickling passes the message to `__init__`, which subclasses redefine.
        return type(self).__new__, (type(self),), {**vars(self), "args": self.args}


class OperatorError(Error):
    """An error with a one-line message for the user, and the `exit_code` of a command."""

    exit_code = 2


class UsageError(OperatorError):
    """The command line or the configuration is wrong."""


class Refused(OperatorError):
    """The request was refused, for example due to a missing permission or a full queue."""

    exit_code = 3


class Unreachable(OperatorError):
    """The local node is not running, or the peer did not respond."""

    exit_code = 4


class CommandFailed(OperatorError):
    """The command ran but found a problem, such as a failed check, failed task or corrupt data."""

    exit_code = 5
