"""Browse the dashboard of a whole node that runs in the test's event loop."""

import html
import re
from contextlib import asynccontextmanager

from akshi_mesh.api.server import Api
from akshi_mesh.features.records import operations as records
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, until
from tests.akshi_mesh.gateways.dashboard.serving import serving


@asynccontextmanager
async def browsing(linked):
    api = Api(linked.node.operations(), token="unused", version="1", ended=print, damaged=print)
    async with serving(api) as browser:
        await browser.log_in()
        yield browser


def link(page, label):
    """Return the target of the first link whose text contains `label`."""
    links = re.findall(r'<a [^>]*href="([^"]*)"[^>]*>(.*?)</a>', page.text)
    return next(html.unescape(url) for url, text in links if label in html.unescape(text))


async def update(linked, record_id, fields, **options):
    return await linked.node.call(records.update, JOURNAL, record_id, fields, **options)


async def wait_entries(linked, count):
    await until(lambda: sum(item["entries"] for item in linked.node.journal.listed()) == count)
