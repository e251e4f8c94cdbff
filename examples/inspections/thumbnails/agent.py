"""Store a thumbnail in each order that has a new photo."""

import io

import akshi
from PIL import Image, ImageOps

orders = akshi.records("orders")


def thumbnail_of(photo):
    try:
        image = Image.open(photo, formats=["JPEG", "PNG", "WEBP"])
        image.thumbnail((320, 320))
        small = io.BytesIO()
        ImageOps.exif_transpose(image).convert("RGB").save(small, "JPEG")
    except OSError, ValueError, SyntaxError, Image.DecompressionBombError:
        return None  # it is not an image, so remove the thumbnail of the previous photo
    return akshi.File(small, name="thumbnail.jpg")


def answer(task):
    for order_id in sorted(
        {entry.record for entry in task.entries if entry.record and entry.files}
    ):
        order = orders.get(order_id)  # None if it was deleted or erased
        if order and "photo" in order.files and "_deleted" not in order.conflicts:
            thumbnail = thumbnail_of(orders.open(order_id, "photo"))
            orders.update(order_id, {"thumbnail": thumbnail}, version=order.version)
    return "done"
