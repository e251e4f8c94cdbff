"""Find the cause and the place of an unexpected exception, for one line of the log."""

from traceback import walk_tb


def first_of(failure: Exception) -> Exception:
    """Return `failure`, or the first exception in it that is no group."""
    while isinstance(failure, ExceptionGroup):
        failure = failure.exceptions[0]
    return failure


def place_of(failure: Exception) -> str:
    """Return the file and the line that raised `failure`, or the first exception in it."""
    place = ""
    for frame, line in walk_tb(first_of(failure).__traceback__):
        place = f"{frame.f_code.co_filename}:{line}"
    return place
