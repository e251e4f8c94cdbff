"""Load the images of a conversation's recent turns, so that a follow-up can refer to them."""

from collections.abc import Sequence

import akshi
from akshi_assistant.history import Turn
from akshi_assistant.messages import blob_size_bytes, is_image
from akshi_assistant.node import call_node
from akshi_assistant.request_images import LARGE_BYTES, smaller_copy
from akshi_attachments import EARLIER_MAX
from akshi_values import Fault, Json, Parts

TURNS_MAX = 5  # an image costs about 1,000 tokens in every prompt, so it does not stay for long
BYTES_MAX = 5_000_000  # for all of the user's images together, since agents have little memory


def load_earlier_images(turns: Sequence[Turn], new_files: Parts) -> None:
    """Load the images of `turns` into `Turn.images`, newest first, within the limits.

    The images in `new_files`, which belong to the current request, count toward the limits. A turn
    whose image does not fit or is gone is marked with `has_lost_images`.
    """
    shown = list(filter(is_image, new_files))
    for age, turn in enumerate(reversed(turns)):
        for part in filter(is_image, reversed(turn.files)):
            if any(_content(part) == _content(other) for other in shown):
                continue  # the prompt already has this image
            total_bytes = sum(map(_size_bytes, [*shown, part]))
            fits = age < TURNS_MAX and len(shown) < EARLIER_MAX and total_bytes <= BYTES_MAX
            image = _load(part) if fits else None
            if image is None:
                turn.has_lost_images = True
            else:
                turn.images.insert(0, image)
                shown.append(part)


def _content(part: Json) -> str:
    """Return what identifies an image: its inline data or its blob URL."""
    return str(part.get("raw", part.get("url")))


def _size_bytes(part: Json) -> int:
    """Return an upper bound on an image's loaded size in bytes."""
    if "raw" in part:
        return len(part["raw"]) * 3 // 4  # base64
    return LARGE_BYTES if _needs_scaling(part) else blob_size_bytes(part["url"])


def _needs_scaling(blob: Json) -> bool:
    """Return whether a blob is a large JPEG. The reader cannot scale other formats."""
    return blob_size_bytes(blob["url"]) > LARGE_BYTES and blob["mediaType"] == "image/jpeg"


def _load(part: Json) -> Json | None:
    """Return an image in the format for prompts, or None if it is gone or cannot be scaled down."""
    try:
        if "raw" not in part:
            # A task may read only the blobs that it holds.
            call_node("hold-earlier-file", part["url"])
            if _needs_scaling(part):
                return smaller_copy(part)
        return akshi.files.image(part)
    except Fault as fault:
        if fault.code == "cancelled":
            raise
        return None
