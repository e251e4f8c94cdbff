"""Fetch the list of models from a provider."""

from collections.abc import Mapping
from contextlib import closing
from typing import Any, Final

from akshi_mesh.http.client import HttpClient, RequestContext
from sandbox.formats import long_json
from sandbox.rules.endpoint import Url

LIST_BYTES_MAX: Final = 4 << 20  # OpenRouter describes hundreds of models


async def get_json(url: Url, headers: Mapping[str, str]) -> tuple[int, Any]:
    """Return the status and the JSON at `url`. Raises PortRefused, MalformedInput."""
    with closing(HttpClient()) as client:
        async with client.connection(url, is_private=True) as connection:
            response = await connection.ask(
                "GET",
                url,
                tuple(headers.items()),
                context=RequestContext(),
                bytes_max=LIST_BYTES_MAX,
            )
            return response.status, await long_json.read(await response.read())
