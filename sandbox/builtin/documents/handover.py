"""Find and attach whole files for the owner's devices. See docs/spec/assistant.md."""

from itertools import chain
from typing import Literal, NamedTuple

import akshi

from sandbox.builtin.documents.corpus import Documents
from sandbox.builtin.documents.folders import State, allowed_folders, walk
from sandbox.builtin.documents.query import subjects_of
from sandbox.builtin.documents.reading import read_piece
from sandbox.builtin.documents.search import search

# `akshi_assistant` is imported inside the functions, so that ordinary questions never load it.


class FileRequest(NamedTuple):
    action: Literal["send", "find"]
    text: str  # a file name for "send", or a query for "find"


def request_in(task: akshi.Task) -> FileRequest | None:
    """Return the file request in the metadata of the task's message or of a part, if any."""
    for metadata in (task.metadata, *(part.get("metadata", {}) for part in task.parts)):
        match metadata.get("documents"):
            case {"send": str(name)}:
                return FileRequest("send", name)
            case {"find": str(query)}:
                return FileRequest("find", query)
    return None


def is_allowed() -> bool:
    """Ask the node whether the current task's sender may receive whole files."""
    from akshi_assistant.node import call_node

    return bool(call_node("grants")["may_get_documents"])


def answer(request: FileRequest) -> akshi.Parts:
    """Return the matching paths as a data part. For `send`, also attach a unique match."""
    folders = allowed_folders()
    listings = chain.from_iterable(map(walk, folders))
    entries = (entry for listing in listings for entry in listing.entries())
    # A fresh listing marks every file that may be a document as WAITING to be indexed.
    paths = [entry.path for entry in entries if entry.state == State.WAITING]
    if request.action == "find":
        return _find(request.text, paths, Documents(folders, subjects_of(request.text)))
    return _send(request.text, paths)


def _find(query: str, paths: list[str], corpus: Documents) -> akshi.Parts:
    """List the files whose names match `query`, and then the files whose contents do."""
    from akshi_assistant.files import names

    words = names.words_of(query)
    scores = {path: names.score(words, path) for path in paths}
    # The excerpt of each file is from its first matching passage.
    found = dict.fromkeys(names.ranked(scores, words), "")
    for passage in search(corpus, query).passages:
        found[passage.path] = found.get(passage.path) or names.excerpt(words, passage.text)
    problem = f"{corpus.waiting} files were searched only by name" if corpus.waiting else ""
    return _report(found, problem)


def _send(name: str, paths: list[str]) -> akshi.Parts:
    """Attach the file that best matches `name`. If there is no single best match, list them."""
    from akshi_assistant.files import names

    found = dict.fromkeys(names.best_named(paths, name)[: names.FOUND_MAX], "")
    if len(found) != 1:
        return _report(found)
    (path,) = found
    # A file with an unknown suffix has to be read to find out whether it is a document.
    piece = read_piece(path)
    if piece.state in (State.LEFT_OUT, State.REFUSED):
        return _report(found, f"this file is not in the index: {piece.problem}")
    try:
        return [*_report(found), names.part_of(path)]
    except ValueError as unsendable:
        return _report(found, str(unsendable))


def _report(found: dict[str, str], problem: str = "") -> akshi.Parts:
    """Build the data part. `found` maps each path to an excerpt, which may be empty."""
    return [{"data": {"documents": {"files": found, "problem": problem}}}]
