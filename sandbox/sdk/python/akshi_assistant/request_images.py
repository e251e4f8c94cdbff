"""Load the images of a request, and shrink or drop the images that a model rejects.

An image is first sent unchanged. After a rejection, a large photo is replaced by a smaller copy
from the node's reader. If that does not help either, it is left out, and the user is told.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass

import akshi
from akshi_assistant.messages import blob_size_bytes, is_image
from akshi_attachments import SEND_AS_PHOTO
from akshi_values import Document, Fault, Json, is_earlier

LARGE_BYTES = 2 << 20  # the reader's copies are no larger
_TOO_LARGE = f"it is too large for the model; {SEND_AS_PHOTO}"
_REJECTED = "the model cannot see it; type what it shows, or switch to a model that accepts images"
# There is no fault code for an unsupported or oversized image, and each provider words the error
# differently. These patterns match the messages of providers, the node and this SDK.
_ABOUT_IMAGES = re.compile(r"image|multi-?modal|\bvision|content must be a string", re.IGNORECASE)
_ABOUT_SIZE = re.compile(r"too.large|returned 413|into memory|image.* exceed", re.IGNORECASE)


@dataclass
class _Image:
    part: Json
    shown: Json | None = None  # the image in the format for prompts, or None if it is left out
    is_large: bool = False
    may_shrink: bool = False  # it is a large JPEG, and scaling it down was not tried yet
    problem: str = ""  # what the user is told if the image is left out


class RequestImages:
    """The images among a request's `parts`, which the constructor loads.

    With `may_drop`, an answer without the images is acceptable. Otherwise, none is ever left out.

    Raises:
        Fault: An image cannot be read, or it does not fit into memory and may not be dropped.
    """

    def __init__(self, parts: Sequence[Json] = (), *, may_drop: bool = False) -> None:
        self._may_drop = may_drop
        self._images: list[_Image] = []
        for part in parts:
            if is_image(part) and not is_earlier(part):
                self._add(part)

    @property
    def shown(self) -> list[Json]:
        """The images for the prompt."""
        return [image.shown for image in self._images if image.shown]

    @property
    def text(self) -> str:
        """A note for the model about the images that it does not get, or ""."""
        count = len(self._images) - len(self.shown)
        return f"\n(Attached images that you cannot see: {count}. Do not guess.)" if count else ""

    @property
    def notice(self) -> str:
        """A notice to append to the answer, listing the images that were left out, or ""."""
        lines = [f"\n- {_name_of(image.part)}: {image.problem}" for image in self._dropped]
        return "\n\nNot shown to the model:" + "".join(lines) if lines else ""

    @property
    def _dropped(self) -> list[_Image]:
        return [image for image in self._images if not image.shown]

    def shrink(self) -> bool:
        """Replace large photos by smaller copies. Return whether there were any."""
        has_shrunk = False
        for image in self._images:
            if image.may_shrink and (copy := smaller_copy(image.part)):
                image.shown = copy
                image.is_large = False
                has_shrunk = True
            image.may_shrink = False
        return has_shrunk

    def drop(self, why: str, *, only_if_blamed: bool) -> bool:
        """Leave out images after a prompt was rejected for `why`. Return whether there were any.

        With `only_if_blamed`, the images stay unless `why` mentions images or their size.
        If it mentions their size and some images are large, only those are left out.
        """
        if not self._may_drop:
            return False
        images = [image for image in self._images if image.shown]
        is_about_size = bool(_ABOUT_SIZE.search(why))
        if is_about_size and (large := [image for image in images if image.is_large]):
            images = large
        elif only_if_blamed and not _ABOUT_IMAGES.search(why):
            return False
        for image in images:
            image.shown = None
            image.problem = _TOO_LARGE if is_about_size else _REJECTED
        return bool(images)

    def _add(self, part: Json) -> None:
        # An inline image is always small.
        is_large = "raw" not in part and blob_size_bytes(part["url"]) > LARGE_BYTES
        may_shrink = is_large and part["mediaType"] == "image/jpeg"
        image = _Image(part, is_large=is_large, may_shrink=may_shrink, problem=_TOO_LARGE)
        self._images.append(image)
        try:
            image.shown = akshi.files.image(part)
        except Fault as fault:
            if not _ABOUT_SIZE.search(fault.why):
                raise
            # The agent's memory is full. This shrinks the images that are already loaded, and loads
            # a smaller copy of this one if it can.
            self.shrink()
            if not (image.shown or self._may_drop):
                raise


def _name_of(part: Json) -> str:
    return " ".join(str(part.get("filename") or "an image").split())[:200]


def smaller_copy(part: Json) -> Json | None:
    """Have the node's reader scale a JPEG blob down to a PNG. Return None if that fails."""
    chunks = []
    after: str | None = ""
    try:
        while after is not None:
            body = json.dumps({"url": part["url"], "as": "image", "after": after})
            response = akshi._fetch(f"{akshi._READER}/part", method="POST", body=body)
            document = Document.read(json.loads(response.text))
            if document.notes:  # the reader reports a failure as a note
                return None
            chunks += [section.text for section in document.sections]
            after = document.next
        return {"raw": "".join(chunks), "mediaType": "image/png"}
    except MemoryError:
        return None
    except Fault as fault:
        if fault.code == "cancelled":
            raise
        return None
