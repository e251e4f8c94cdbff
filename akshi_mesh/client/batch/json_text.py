"""Pass a result's data from the node to a file without parsing and encoding it."""

import json

from akshi_mesh.client.batch.api import MapResult


class JsonText(str):
    """Validated JSON as the `data` of a result. Encoding many floats again is slow."""

    __slots__ = ()


def encode_result(result: MapResult) -> str:
    members = (
        f'"{key}": {value if isinstance(value, JsonText) else json.dumps(value)}'
        for key, value in result.items()
    )
    return f"{{{', '.join(members)}}}"
