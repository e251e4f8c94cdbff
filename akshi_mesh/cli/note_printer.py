"""Print the notes and notices of journals and records, without saying anything twice."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.cli import output


class NotePrinter:
    """Prints the notes of one command, whose pages or batches may repeat them."""

    def __init__(self) -> None:
        self._printed: set[str] = set()  # subjects, or the text of a note without one

    def print(self, *results: Mapping[str, Any]) -> None:
        """Print the `notices` and `notes` of `results` that are new."""
        notes = (note for result in results for note in notes_to_show(result))
        self._print_all([note for note in notes if self._is_new(note)])

    def print_batch(self, notes: Sequence[Mapping[str, Any]]) -> None:
        """Print the notes of a stream's batch, except those that a notice has covered."""
        self._print_all([note for note in notes if note.get("subject") not in self._printed])

    @contextmanager
    def printing_logged(self, before: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Print the notices that the Python client logs in this block, as a command's notes.

        `before` is called first each time, for example to erase a progress bar.
        """
        import logging

        from akshi_mesh.client.notices import LOGGER

        def divert(record: logging.LogRecord) -> bool:
            notice = vars(record)["notice"]
            self._printed.add(notice["subject"])
            before()
            self._print_all([notice])
            return False  # no handler gets it

        logger = logging.getLogger(LOGGER)
        logger.addFilter(divert)
        try:
            yield
        finally:
            logger.removeFilter(divert)

    def _is_new(self, note: Mapping[str, Any]) -> bool:
        key = note.get("subject", note["text"])
        is_new = key not in self._printed
        self._printed.add(key)
        return is_new

    @staticmethod
    def _print_all(notes: Sequence[Mapping[str, Any]]) -> None:
        for note, following in zip(notes, [*notes[1:], None], strict=False):
            output.note(note["text"])
            # Consecutive notes with the same hint print it once.
            if note["hint"] and (following is None or following["hint"] != note["hint"]):
                output.hint(note["hint"])
