"""Fill in a coding agent's configuration templates with its model's limits and capabilities.

    SOURCE/home/FILE.akshi-template ── GET /v1/models/NAME ──▶ ~/FILE

This runs in the jail before each turn, so a route change takes effect with a conversation's next
message.
"""

from __future__ import annotations

import http.client
import json
import os
from contextlib import closing
from pathlib import Path
from string import Template
from urllib.parse import quote

from akshi_agent import HOST, RefusedByNode
from akshi_parts import Json

SUFFIX = ".akshi-template"
_SMALL = 32_768  # context tokens; qwen.toml explains why slightly larger windows are rounded down


class ModelSettings:
    """Generates a coding agent's configuration files to match the model that it uses.

    Templates under `source` are rendered to the corresponding paths under `home`.

    Attributes:
        takes_images: False if the agent is configured for a model without image input.
        context_tokens: the configured context window, or 0 if there are no templates.
    """

    def __init__(self, source: Path, home: Path) -> None:
        self.takes_images = True
        self.context_tokens = 0
        self._templates = {
            home / str(path.relative_to(source))[: -len(SUFFIX)]: path
            for path in source.rglob(f"?*{SUFFIX}")
            if path.is_file()
        }
        self._values: dict[str, object] = {}

    def has_changed(self) -> bool:
        """Fetch the model's properties, and return whether they changed since the last call.

        If they did, call `write` to update the configuration files. Always return False if there
        are no templates.
        """
        if not self._templates:
            return False
        name = os.environ.get("OPENAI_MODEL") or "default"
        model = _model(name)
        self.takes_images = "image" in model["input_modalities"]
        context = self.context_tokens = model["context_window"]
        values: dict[str, object] = {
            "model": name,
            "context_tokens": context,
            "coarse_context_tokens": _SMALL if _SMALL < context < 2 * _SMALL else context,
            "answer_tokens": model["max_output_tokens"],
            "prompt_tokens": context - model["max_output_tokens"],
            "images": json.dumps(self.takes_images),
            "modalities": json.dumps(model["input_modalities"]),
        }
        before = self._values
        self._values = values
        return values != before

    def write(self) -> None:
        """Render the templates, leaving unknown `$` placeholders unchanged."""
        for file, template in self._templates.items():
            text = template.read_text("utf-8", "surrogateescape")
            text = Template(text).safe_substitute(self._values)
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text, "utf-8", "surrogateescape")


def _model(name: str) -> Json:
    with closing(http.client.HTTPConnection(HOST)) as connection:
        connection.request("GET", f"/v1/models/{quote(name, safe='')}")
        response = connection.getresponse()
        body: Json = json.loads(response.read())
    if response.status != 200:
        raise RefusedByNode(body["error"]["message"])
    return body
