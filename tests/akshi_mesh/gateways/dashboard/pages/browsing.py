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


def words(page):
    """Return the text of a page's main part."""
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", page.text.partition("<main")[2])).split())


def form_of(page, button):
    """Return the action and the CSRF field of the first form whose text contains `button`."""
    for action, content in re.findall(r'<form [^>]*action="([^"]*)"(.*?)</form>', page.text, re.S):
        if button in html.unescape(re.sub("<[^>]*>", "", content)):
            return html.unescape(action), {"csrf": re.search('"csrf" value="(.*?)"', content)[1]}
    raise AssertionError(f"the page has no form with {button!r}")


async def press(browser, page, button, **fields):
    """Submit a form, and return the page that the browser ends up on."""
    action, form = form_of(page, button)
    reply = await browser.ask(action, form=form | fields)
    return await browser.ask(reply.headers["location"]) if reply.status == 303 else reply
