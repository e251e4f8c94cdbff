"""Format reports on the index and on files that could not be read."""

from collections.abc import Collection, Mapping, Sequence

from sandbox.builtin.documents.corpus import PROBLEMS_MAX, Documents
from sandbox.builtin.documents.index import Index

NAMED_MAX, NAMED_IN_STATUS_MAX = 10, 200  # files with a problem
EXAMPLES_MAX = 5  # example paths per reason for skipping
FULL = "the index is full; allow fewer folders, or raise database_mb in [agents.limits]"
ADD_MODEL = "akshi-node models vectors"


def help_line(names: Sequence[str]) -> str:
    return (
        f"Ask me about the documents in {', '.join(names)}: I answer from them, and name my"
        " sources. Say `status` to see what I have read."
    )


def progress(index: Index) -> str:
    """Return a one-line indexing summary for the agent's status."""
    counts = index.counts
    settings = index.settings
    line = f"{counts.files - counts.waiting} of {counts.files} files read"
    if problems := len(index.problems(PROBLEMS_MAX)):
        line += f", {problems} unreadable or incomplete (ask it for `status`)"
    if settings.is_full:
        line += f"; {FULL}"
    if not settings.model:
        return f"{line}; keyword search only (for semantic search: {ADD_MODEL})"
    line += f"; embeddings for {counts.vectors} of {counts.passages} passages"
    return line + (f": {settings.trouble}" if settings.trouble else "")


def status(index: Index) -> str:
    counts = index.counts
    settings = index.settings
    read = counts.files - counts.waiting
    text = f"I have read {read} of {counts.files} files in {', '.join(index.names)}."
    if not settings.model:
        text += f"\n\nI use keyword search. To add semantic search: `{ADD_MODEL}`"
    else:
        text += (
            "\n\nI use keyword search, and semantic search with "
            f"{settings.model.partition('#')[0]}."
        )
        if counts.vectors < counts.passages:
            text += f" So far, {counts.vectors} of {counts.passages} passages have a vector."
        text += f" That model fails: {settings.trouble}" if settings.trouble else ""
    problems = index.problems(PROBLEMS_MAX)
    text += _not_read(problems, sorted(problems), NAMED_IN_STATUS_MAX, "")
    left_out = [
        f"{', '.join(path[1:] for path in paths)}{_more(count - len(paths), ' ')}: {why}"
        for why, count, paths in index.left_out(EXAMPLES_MAX)
    ]
    return text + listed("Left out", left_out) + _waiting(index, counts.waiting, counts.files)


def unread(corpus: Documents, sources: Collection[str], *, is_whole: bool) -> str:
    """Return a note for the user about the files that could not be read or are not indexed yet.

    With `is_whole`, any unreadable file may be named. Otherwise only the relevant ones are: those
    among the paths `sources`, and those whose path contains a keyword from the question.
    """
    problems = corpus.problems
    fitting = {path for path in problems if path in sources or corpus.is_named(path)}
    paths = sorted(problems if is_whole else fitting, key=lambda path: (path not in fitting, path))
    text = _not_read(problems, paths, NAMED_MAX, "; say `status`")
    if corpus.trouble:
        text += f"\n\nUsed keyword search only: {corpus.trouble}"
    if not corpus.is_counted:
        return f"{text}\n\nStill to read: many files. Indexing continues in the background."
    return text + _waiting(corpus.index, corpus.waiting, corpus.files)


def _not_read(problems: Mapping[str, str], paths: Sequence[str], most: int, remedy: str) -> str:
    lines = [f"{path[1:]}: {problems[path]}" for path in paths[:most]]
    if paths[most:]:
        lines.append(_more(len(paths) - most) + remedy)
    return listed("Not read", lines)


def _more(count: int, before: str = "") -> str:
    return f"{before}and {count} more" if count else ""


def _waiting(index: Index, waiting: int, files: int) -> str:
    if index.settings.is_full:
        return f"\n\nStill to read: {waiting} of {files} files, but {FULL}."
    if not waiting:
        return ""
    return f"\n\nStill to read: {waiting} of {files} files. Indexing continues in the background."


def listed(title: str, lines: Sequence[str]) -> str:
    return f"\n\n{title}:" + "".join(f"\n- {line}" for line in lines) if lines else ""
