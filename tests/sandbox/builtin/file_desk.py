"""The file tools in CPython, with a real folder and reader, and a real documents agent."""

import base64
import json

import pytest

from tests.sandbox.builtin.desk import AGENT, Desk
from tests.sandbox.reader.in_process import fetch_handler

DESKTOP = "desktop/documents"


class FileDesk(Desk):
    """`root` belongs to the documents agent, and `notes` to the assistant."""

    def __init__(self, akshi, testing, place):
        super().__init__(testing, place)
        self.akshi = akshi
        self.notes = place / "notes"
        self.notes.mkdir()
        self.grants = {"is_owner": True, "folders": ["/notes"]}
        self.may_get_documents = True
        self.is_online = True
        self.blobs = []
        self.requests = []
        self.host = testing.host(
            {
                "filesystem.list-files": self._list,
                "filesystem.read-file": self._file,
                "filesystem.read-piece": self._piece,
                "http-fetch.fetch": self._fetch,
                "database.query": lambda *given: self._sql(self.sql.query, *given),
                "inference.prompt": self._prompt,
                "task.now": self._now,
                "a2a.send": self._send,
                "a2a.wait": self._wait,
                "a2a.cancel": lambda _: "",
            }
        )

    def note(self, name, content):
        return self.write(f"../notes/{name}", content)

    def tools(self):
        from akshi_assistant.tools.grants import Grants

        return {tool.name: tool for tool in Grants(**self.grants).tools()}

    def call(self, tool, **arguments):
        from akshi_assistant import NotCalled

        try:
            return self.tools()[tool].call(arguments)
        except NotCalled as refusal:
            return f"Not called: {refusal}"

    @property
    def attached(self):
        return {
            part["filename"]: self._bytes_of(part)
            for part in self.akshi._host.runtime.state().attached
        }

    def _file(self, path):
        return json.dumps({"base64": json.loads(self._piece(path, "0", 1 << 20))["base64"]})

    def _bytes_of(self, part):
        if "raw" in part:
            return base64.b64decode(part["raw"])
        return bytes(self.blobs[int(part["url"].split("/")[1])])

    def _fetch(self, text):
        request = json.loads(text)
        if request["url"].endswith("/grants"):
            body = json.dumps({"may_get_documents": self.may_get_documents})
        elif request["method"] == "PUT":
            size, offset = request["url"].split("/")[-2:]
            if offset == "0":
                self.blobs.append(bytearray())
            self.blobs[-1] += base64.b64decode(request["body_base64"])
            body = f"akshi-blob:raw/{len(self.blobs) - 1}/{size}"
        else:
            asked = json.loads(request["body"])
            if "url" in asked:
                asked["raw"] = base64.b64encode(self._bytes_of(asked)).decode()
            return fetch_handler(self._content)(json.dumps({"body": json.dumps(asked)}))
        return json.dumps({"status": 200, "headers": {}, "url": "", "body": body})

    def _send(self, _target, parts):
        self.requests.append(json.loads(parts)["continue"])
        return str(len(self.requests) - 1)

    def _wait(self, ids, _timeout_ms):
        if not self.is_online:
            return "null"
        (id,) = json.loads(ids)
        task = {"id": id, "from": "did:key:zTest", "message": {"parts": self.requests[int(id)]}}
        attached = list(self.akshi._host.runtime.state().attached)  # both agents share this process
        parts = json.loads(self.testing.run_here(AGENT, json.dumps(task)))
        self.akshi._host.runtime.state().attached[:] = attached
        status = {"state": "TASK_STATE_COMPLETED"}
        return json.dumps({"id": id, "status": status, "artifacts": [{"parts": parts}]})


@pytest.fixture
def desk(guest, tmp_path):
    yield (desk := FileDesk(*guest, tmp_path))
    desk.sql.close()
