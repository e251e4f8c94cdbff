"""Run the reader in the test process, for tests of formats and of agents."""

import base64
import io
import json
from types import SimpleNamespace

from sandbox.reader.frames import ReadRequest
from sandbox.reader.serve import Reading


def answer_for(
    data: bytes, name: str, after: str = "", media_type: str = "", page_url: str = "", **options
) -> dict:
    request = ReadRequest(
        name, media_type, len(data), "", int(after or 0), page_url=page_url, **options
    )
    reading = Reading(io.BytesIO(data), request, SimpleNamespace(begin_page=lambda _: None))
    try:
        return json.loads(reading.answer(request))
    finally:
        reading.close()


def fetch_handler(content_of=None):
    """Return the handler of `http-fetch.fetch`; `content_of` returns the bytes at a path."""

    def fetch(request: str) -> str:
        asked = json.loads(json.loads(request)["body"])
        data = (
            content_of(asked["path"]) if "path" in asked else base64.b64decode(asked.get("raw", ""))
        )
        name = asked.get("path") or asked.get("filename", "")
        page_url = asked.get("page_url", "")
        form = asked.get("as", "")
        answer = answer_for(
            data, name, asked["after"], asked.get("mediaType", ""), page_url, table_form=form
        )
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": json.dumps(answer)})

    return fetch


def read(data: bytes, name: str) -> tuple[list, list]:
    """Return the sections and notes of a file; a section with heading or header as a tuple."""
    answer = answer_for(data, name)
    assert answer["next"] is None
    assert all(note["remedy"] for note in answer["notes"])
    sections = [
        (section.get("heading", ""), section.get("header", ""), section["text"])
        if section.keys() & {"heading", "header"}
        else section["text"]
        for section in answer["sections"]
    ]
    notes = [
        (note.get("page", 0), note.get("last_page", 0), note["why"]) for note in answer["notes"]
    ]
    return sections, notes
