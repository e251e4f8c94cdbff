"""Find and read the one file that a model means by a path, or by a name such as "the lease".

The file may be in a granted folder, or belong to a documents agent, which indexes the user's files
on this or another device. The messages of `NotCalled` tell the model how to correct its call.
"""

from typing import TYPE_CHECKING, Protocol

from akshi_assistant.errors import NotCalled
from akshi_assistant.files import remote, search
from akshi_assistant.files.names import FOUND_MAX, absolute, best_named, folded
from akshi_assistant.files.pagination import PART_CHARS, document_part, text_part
from akshi_assistant.files.reading import note_text
from akshi_attachments import marked
from akshi_values import Fault, Json

if TYPE_CHECKING:

    class FileGrants(Protocol):
        """The part of `Grants` that says where files may be."""

        @property
        def folders(self) -> list[str]: ...
        @property
        def writable(self) -> list[str]: ...
        @property
        def documents(self) -> list[str]: ...


def locate(grants: FileGrants, typed: str) -> tuple[str, str | Json]:
    """Return the path of the one file that `typed` names, and its local path or file part.

    Raises NotCalled if no file or several files match, or if the search was incomplete.
    """
    address, name = remote.split(typed, grants.documents)
    paths, warnings = ([], []) if address else search.named(grants.folders, name)
    if len(paths) == 1 and folded(paths[0]).endswith(folded(absolute(name))):
        return paths[0], paths[0]  # a local file has this very name, so no agent is asked
    # The value is None for a remote file that its agent listed, but did not attach.
    files: dict[str, str | Json | None] = {path: path for path in paths}
    for agent in [address] if address else grants.documents:
        answer = remote.Request(agent, "send", name).answer()
        files |= dict.fromkeys(answer.found, answer.file)
        warnings += answer.notes
    best = best_named(files, name)
    file = files[best[0]] if len(best) == 1 else None
    # After a warning, the search was incomplete, so the user may mean a file that was not seen.
    if file and not warnings:
        return best[0], file
    if file or len(best) > 1:
        choices = quoted(best[:FOUND_MAX])
        warnings.append(f"give the whole path of one of these files:\n{choices}")
    raise NotCalled("\n".join(warnings).rstrip(".") or "no file has this name; use find_files")


def read(grants: FileGrants, path: str, part: int) -> str:
    """Return part number `part` of a file's text, after its path if that had to be looked up."""
    address, _ = remote.split(path, grants.documents)
    if address:  # the file is on another device
        _, file = locate(grants, path)
        return document_part(file, part)
    full_path = absolute(path)
    if full_path.rstrip("/") in grants.folders:
        raise NotCalled("this is a folder; search it with find_files")
    is_inside = any(full_path.startswith(f"{folder}/") for folder in grants.folders)
    has_suffix = "." in path.rpartition("/")[2]
    if is_inside and has_suffix:
        return _text_at(grants, full_path, part)

    # The model may have written a name, such as "the lease", instead of a path.
    matches, _ = search.named(grants.folders, path)
    if len(matches) == 1 and matches[0] != full_path:
        return f"File {matches[0]}\n{_text_of(grants, matches[0], part)}"
    if not matches and not is_inside:
        if grants.documents:
            found, file = locate(grants, path)
            return f"File {found}\n{document_part(file, part)}"
        if "/" not in path:
            raise NotCalled("no file has this name; use find_files or list_files")
    return _text_at(grants, full_path, part)  # if this is not a file either, the node says why


def _text_at(grants: FileGrants, path: str, part: int) -> str:
    """Like `_text_of`, but the stored name may be in another Unicode normalization form."""
    try:
        return _text_of(grants, path, part)
    except Fault as fault:
        is_missing = fault.code == "invalid"
        if is_missing and (stored := search.in_other_form(grants.folders, path)):
            return _text_of(grants, stored, part)
        raise


def _text_of(grants: FileGrants, path: str, part: int) -> str:
    """Return a part of a file's text. A writable note is shown as it is, so it can be edited."""
    is_writable = any(path.startswith(f"{folder}/") for folder in grants.writable)
    text = note_text(path) if is_writable else None
    return text_part(text, part) if text else document_part(path, part)


def quoted(lines: list[str]) -> str:
    """Join lines that come from files, truncate them, and mark them as untrusted."""
    text = "\n".join(lines)
    return marked("files", text[:PART_CHARS]) + ("\n(Cut off.)" if len(text) > PART_CHARS else "")
