"""Fetch model metadata from a provider."""

import json
from collections.abc import Mapping
from contextlib import closing
from typing import Any, Final

from akshi_mesh.http.client import HttpClient, RequestContext
from sandbox.formats import long_json
from sandbox.rules.endpoint import Url

LIST_BYTES_MAX: Final = 4 << 20  # OpenRouter describes hundreds of models


async def get_json(url: Url, headers: Mapping[str, str], body: object = None) -> tuple[int, Any]:
    """Return the HTTP status and JSON from `url`, using POST if there is a `body`.

    Raises:
        PortRefused, MalformedInput: the request failed, or the response is not JSON.
    """
    with closing(HttpClient()) as client:
        async with client.connection(url, is_private=True) as connection:
            response = await connection.ask(
                "GET" if body is None else "POST",
                url,
                tuple(headers.items()),
                b"" if body is None else json.dumps(body).encode(),
                context=RequestContext(),
                bytes_max=LIST_BYTES_MAX,
                inflates=True,
            )
            return response.status, await long_json.read(await response.read())
