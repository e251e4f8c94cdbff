"""A few websites and a search service, on one loopback port.

The node reaches the sites through this server as its proxy, so they count as the public web.
"""

import json
import re
from contextlib import contextmanager
from urllib.parse import parse_qs, urlsplit

from tests.http_server import LoopbackServer, QuietHandler

WEATHER = "http://weather.example/berlin"
LAW = "http://tenants.example/notice"
RECIPE = "http://recipes.example/lentil-curry"
NEWS = "http://news.example/"
ARTICLE = "http://news.example/tram"
TIMETABLE = "http://news.example/tram/timetable"
SHOP = "http://shop.example/reader"
# The title and the HTML of each page.
PAGES = {
    WEATHER: (
        "Weather forecast for Berlin",
        "Today: cloudy, 5 °C. Tomorrow: rain, 7 °C. Saturday and Sunday: sunny, 9 °C.",
    ),
    LAW: (
        "The legal notice period for tenants in Germany",
        "A tenant may end an open-ended lease with three months of notice, in a signed letter. "
        "A clause with a longer period is void.",
    ),
    RECIPE: (
        "Vegetarian dinner recipe: lentil curry",
        "Simmer 250 g red lentils, an onion, 400 ml coconut milk and curry paste for 20 minutes.",
    ),
    NEWS: (
        "Berlin news and headlines",
        f'<a href="{ARTICLE}">A new tram line opens</a>. Libraries will open on Sundays.',
    ),
    ARTICLE: (
        "A new tram line opens",
        "The M12 links the main station with Moabit from May. It cost 33 million euros. "
        'See <a href="/tram/timetable">the timetable</a>.',
    ),
    TIMETABLE: ("Timetable of the M12", "Trams run every 10 minutes. The last leaves at 00:40."),
    SHOP: ("Pocket e-reader", "Price: {price} euros. In stock."),
}


def _words(text):
    return set(re.findall(r"\w{4,}", text.lower()))


def _search(query, pages):
    """Return the pages that share words with `query`, best first, as SearXNG lists them."""
    scores = {url: len(_words(query) & _words(title)) for url, (title, _) in pages.items()}
    found = sorted(filter(scores.get, scores), key=scores.get, reverse=True)
    return [{"url": url, "title": pages[url][0], "content": ""} for url in found]


class _Handler(QuietHandler):
    protocol_version = "HTTP/1.1"

    def do_CONNECT(self):
        """Open a tunnel that ends in this server. The sites have no TLS."""
        self.close_connection = not self.path.endswith(":80")
        self.send_response(502 if self.close_connection else 200)
        self.end_headers()

    def do_GET(self):
        target = urlsplit(self.path)
        url = f"http://{self.headers['host']}{target.path}"
        if url == f"{self.server.url}/search":
            results = _search(parse_qs(target.query)["q"][0], self.server.pages)
            self._respond(200, "application/json", json.dumps({"results": results}))
        elif page := self.server.pages.get(f"{url}?{target.query}".removesuffix("?")):
            title, text = page
            main = f"<main><h1>{title}</h1><p>{text.format(price=self.server.price)}</p></main>"
            self._respond(200, "text/html", f"<html><nav>Home | Sign in</nav>{main}</html>")
        else:
            self._respond(404, "text/plain", "No such page.")

    def _respond(self, status, media_type, text):
        self.send_body(status, text, f"{media_type}; charset=utf-8")


@contextmanager
def website(pages=PAGES):
    """Yield the server. Its `price` is what the shop asks."""
    with LoopbackServer(_Handler) as server:
        server.pages = pages
        server.price = 149
        yield server
