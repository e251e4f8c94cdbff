"""The current task, and the conversation with its sender."""

import json
from collections.abc import Iterator

from akshi_values import Entry, Json, Message, Parts
from wit_world.imports import http_fetch as _http_fetch
from wit_world.imports import task as _task

from akshi._files import _loaded, _parts, _written
from akshi._host import _checked_ms, _current_try, _refuse_in_step, _timeout_ms, runtime
from akshi._http import _JOURNALS
from akshi._turns import _async, _turn

_WRITTEN_CHARS_MAX = 8 << 10  # per call; within the byte limit for any characters


class task:
    """Interact with the current task and its sender. This needs no capability."""

    @staticmethod
    def progress(text: str) -> None:
        """Send a progress message to the task's sender."""
        runtime.call(_task.progress, text)

    @staticmethod
    def attach(file: Json) -> None:
        """Add a file part to the task's result, after whatever `answer` returns.

        It replaces an earlier attachment that has the same name and metadata.
        """
        attached = runtime.state().attached
        if file.get("filename"):
            same = (file["filename"], file.get("metadata"))
            attached[:] = [
                part for part in attached if (part.get("filename"), part.get("metadata")) != same
            ]
        attached.append(file)
        if (calls := _current_try.get()) is not None:
            calls.attached.append(file)

    @staticmethod
    def is_cancelled() -> bool:
        """Return whether the task has been cancelled. See also `Cancelled`."""
        return runtime.call(_task.is_cancelled) == "true"

    @staticmethod
    def log(level: str, text: str) -> None:
        """Write to the node's log. `level` is "debug", "info", "warning" or "error"."""
        runtime.call(_task.log, level, text)

    @staticmethod
    def now() -> int:
        """Return the Unix time in milliseconds. A replayed call returns its recorded value."""
        return int(runtime.call(_task.now))

    @staticmethod
    def random(count: int) -> bytes:
        """Return `count` random bytes, up to 4,096. A replayed call returns the same bytes."""
        return bytes.fromhex(runtime.call(_task.random, count))

    @staticmethod
    def wait(milliseconds: int) -> None:
        """Like `akshi.sleep`, but in milliseconds."""
        runtime.call(_task.wait, _checked_ms(milliseconds))

    @staticmethod
    def get() -> Json:
        """Return the raw task as a dict, including the complete A2A Message."""
        return dict(json.loads(runtime.call(_task.get)))

    @staticmethod
    def _entries(name: str) -> Iterator[Entry]:
        """Yield the batch of a consumer of the journal `name` (docs/spec/consumers.md)."""
        start = 0
        while start is not None:
            body = json.dumps({"journal": name, "start": start, "bare": True})
            request = {"url": f"{_JOURNALS}/entries", "method": "POST", "body": body}
            line, _, texts = runtime.call(_http_fetch.fetch, json.dumps(request)).partition("\n")
            page = json.loads(line)
            page.setdefault("place", [None] * len(page["id"]))  # release 0.9 has no places
            columns = (page[key] for key in ("id", "tag", "text", "at_ms", "writer", "place"))
            entries = []
            offset = 0
            for entry_id, tag, length, at_ms, writer, place in zip(*columns, strict=True):
                entry = object.__new__(Entry)  # its frozen constructor takes twice as long
                values = entry.__dict__
                values["id"] = entry_id
                values["tag"] = tag
                values["text"] = texts[offset : offset + length]
                values["author"], values["originator"] = page["writers"][writer]
                values["at_ms"] = at_ms
                values["score"] = None
                values["place"] = place
                offset += length
                entries.append(entry)
            for index, extras in page.get("extras", ()):
                vars(entries[index]).update(extras, files=tuple(extras.get("files", ())))
            yield from entries
            start = page["next"]

    @staticmethod
    def _erasures(name: str) -> Iterator[str]:
        start = 0
        while start is not None:
            body = json.dumps({"journal": name, "start": start, "bare": True})
            request = {"url": f"{_JOURNALS}/entries", "method": "POST", "body": body}
            line, _, _ = runtime.call(_http_fetch.fetch, json.dumps(request)).partition("\n")
            page = json.loads(line)
            yield from page["place"]
            start = page["next"]

    @staticmethod
    def history(limit: int = 100) -> list[Message]:
        """Return the last `limit` messages that precede this task, oldest first."""
        return list(map(Message.read, json.loads(runtime.call(_task.history, limit))))

    @staticmethod
    def ask(question: str | Parts, *, timeout: float | None = None) -> Message:
        """Ask the task's sender a question, and return the reply.

        Raises:
            TimeoutError: There was no reply within `timeout` seconds.
        """
        asked = _written(_parts(question))
        if timeout is not None:
            asked = f'{{"parts":{asked},"timeout_ms":{_timeout_ms(timeout)}}}'
        _refuse_in_step("task.ask")
        with _turn("ask"):
            found = json.loads(runtime.call(_task.ask, asked))
        if found is None:
            raise TimeoutError(f"no reply within {timeout} s")
        reply = Message.read(found)
        _loaded(reply.parts)
        return reply

    ask_async = staticmethod(_async(ask))

    @staticmethod
    def write(text: str) -> None:
        """Stream `text` to the task's sender, as a preview of the result."""
        for at in range(0, len(text), _WRITTEN_CHARS_MAX):
            runtime.call(_task.write, text[at : at + _WRITTEN_CHARS_MAX])

    @staticmethod
    def start(function: str, *arguments: str | int) -> int:
        """Start a host call in the background, and return its number for `next` and `take`.

        This is a low-level function. Prefer the `NAME_async` variants.
        """
        return int(runtime.call(_task.start, function, json.dumps(arguments)))

    @staticmethod
    def next(timeout_ms: int) -> int | None:
        """Wait for a call from `start` to finish. Return its number, or None on timeout."""
        number = runtime.call(_task.next, _checked_ms(timeout_ms))
        return int(number) if number else None

    @staticmethod
    def take(number: int) -> str:
        """Return the raw result of a call that `next` reported, or raise its `Fault`."""
        return runtime.call(_task.take, number)
