"""Rearrange a web page for a model: its content first, and its links with their addresses.

Text is only moved, never removed. Recursion is bounded, and each pass visits an element once.
"""

import re
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final
from urllib.parse import quote, urljoin
from xml.etree.ElementTree import SubElement

from sandbox.reader.marks import HIDDEN, PLAIN, Run, written
from sandbox.reader.markup import Dialect, Element, name_of
from sandbox.reader.outline import Remark, one_line

# The SDK's `read_page` may end a part at these headings.
MENUS_HEADING: Final = "Menus and other parts of the page"
LINKS_HEADING: Final = "More links"
LINKS_MAX: Final = 5_000  # a long Wikipedia article has 3,000
ADDRESS_CHARS_MAX: Final = 1_000  # a model cannot copy a longer URL reliably
HEADLINE_CHARS: Final = 25  # a link with this much text is content, not a menu item
INLINE_CHARS_MAX: Final = 1_500  # for all inline addresses of shorter links; the rest are listed
_HEADLINE_ADDRESS_MAX: Final = 200  # a longer URL is mostly tracking parameters
_TABLE_DEPTH_MAX: Final = 12  # layout tables of the 1990s reach about 8
_LABEL_CHARS_MAX: Final = 200  # of a link's text in the list of links
_LABEL_RUNS_MAX: Final = 60  # read per link, because nested links would take quadratic time
_MENU_ROLES: Final = frozenset({"navigation", "complementary", "contentinfo", "search", "dialog"})
_MENU_NAME: Final = re.compile(r"(?<![a-z])(nav|navbar|navigation|menu|sidebar|footer)(?![a-z])")
_SECTIONS: Final = frozenset({"article", "main", "section", "blockquote", "figure"})
_SCHEMES: Final = ("http://", "https://", "mailto:", "tel:")
_BREAKS_ADDRESS: Final = re.compile(r"[\s<>]")


def _walk(root: Element, is_leaf: Callable[[Element], bool]) -> Iterator[Element]:
    """Yield `root` and its descendants in order, without descending into leaves."""
    stack = [root]
    while stack:
        element = stack.pop()
        if not is_leaf(element):
            stack += reversed(element)
        yield element


def flatten_deep_tables(root: Element) -> None:
    """Turn deeply nested tables into paragraphs. Rendering them would take quadratic time."""
    stack = [(root, 0)]
    while stack:
        element, depth = stack.pop()
        if name_of(element) == "table":
            depth += 1
            if depth > _TABLE_DEPTH_MAX:
                element.tag = "div"
        stack += [(child, depth) for child in element]


class PageLayout:
    """Changes the tree of an HTML page in place. `dialect` says what is skipped or hidden."""

    def __init__(self, root: Element, dialect: Dialect) -> None:
        self._root = root
        self._dialect = dialect
        self._chars: dict[Element, int] = {}  # each element's text length, without menu items
        self._titled: set[Element] = set()  # the elements that contain the page's main heading

    def put_content_first(self) -> int:
        """Order the page as title, main content, other text and menus.

        Returns the number of characters in the content and the other text.
        """
        root = self._root
        outermost = list(
            _walk(root, lambda element: self._is_indivisible(element) or _is_main(element))
        )
        titles = [element for element in outermost if element.tag == "title"]
        mains = [main for main in outermost if _is_main(main) and not self._is_hidden(main)]
        root[:0] = [_detach(element) for element in (*titles[:1], *mains)]
        # In reverse document order, each element comes after its descendants.
        for element in reversed(list(_walk(root, self._is_skipped))):
            self._measure(element)
        menus = list(self._menus())
        content_chars = self._chars[root] - sum(self._chars[menu] for menu in menus)
        detached = [_detach(menu) for menu in menus]
        if any(text.strip() for menu in detached for text in menu.itertext()):
            SubElement(root, "h1").text = MENUS_HEADING
        root.extend(detached)
        return content_chars

    def add_addresses(self, url: str) -> list[Remark]:
        """Write each link's URL once, after the link or in a list at the end of the page.

        `url` is the page's own address. Returns a remark if there are more than `LINKS_MAX` links.
        """
        root = self._root
        blocks = _walk(root, lambda element: element.tag == "pre")
        in_code = {link for block in blocks if block.tag == "pre" for link in block.iter("a")}
        links = list(islice(self._links(url), LINKS_MAX + 1))
        listed = []
        inline_chars_left = INLINE_CHARS_MAX
        for link, label, address in links[:LINKS_MAX]:
            label_chars = len("".join(text for _, text in label).strip())
            is_headline = label_chars >= HEADLINE_CHARS and len(address) <= _HEADLINE_ADDRESS_MAX
            fits_inline = is_headline or len(address) <= inline_chars_left
            if link in in_code or not fits_inline:  # an inline URL would corrupt a code sample
                listed.append(f"{written(label).strip()} <{address}>")
                continue
            if not is_headline:
                inline_chars_left -= len(address)
            link.tail = f" <{address}>{link.tail or ''}"
        if listed:
            SubElement(root, "h1").text = LINKS_HEADING
            SubElement(root, "pre").text = "\n".join(listed)
        if len(links) > LINKS_MAX:
            return [Remark(f"only {LINKS_MAX:,} of its links have an address", "use a browser")]
        return []

    def _links(self, page_url: str) -> Iterator[tuple[Element, list[Run], str]]:
        """Yield the element, label and address of the first labeled link to each other page."""
        with_href = []
        inherited = {self._root: PLAIN}  # each element's marks from its ancestors
        for element in _walk(self._root, self._is_skipped):
            inherited |= dict.fromkeys(element, self._dialect.marks_of(element, inherited[element]))
            if element.get("href"):
                with_href.append(element)
        bases = (_address(page_url, item.get("href")) for item in with_href if item.tag == "base")
        base = next(bases, None)
        if base is None or not base.startswith("http"):
            base = page_url
        seen = {page_url}
        for link in with_href:
            if link.tag != "a" or link.get("href").startswith("#"):
                continue
            address = _address(base, link.get("href"))
            if address is None or address in seen:
                continue
            if label := self._label(link, inherited[link]):
                seen.add(address)
                yield link, label, address

    def _is_skipped(self, element: Element) -> bool:
        return element.tag in self._dialect.skipped

    def _is_hidden(self, element: Element) -> bool:
        return bool(self._dialect.marks_of(element, PLAIN) & HIDDEN)

    def _is_indivisible(self, element: Element) -> bool:
        """Return whether moving a descendant out of `element` would change its meaning."""
        is_marked = self._dialect.marks_of(element, PLAIN) != PLAIN
        return is_marked or self._is_skipped(element) or element.tag in ("a", "pre", "textarea")

    def _measure(self, element: Element) -> None:
        """Record the size of `element`, whose children have been measured."""
        chars = 0
        if not self._is_skipped(element):
            chars = len((element.text or "").strip())
            chars += sum(self._chars[child] + len((child.tail or "").strip()) for child in element)
        is_menu_item = element.tag == "a" and chars < HEADLINE_CHARS
        is_content = not is_menu_item and element.tag not in ("title", "noscript", "select")
        self._chars[element] = chars if is_content else 0
        # An h1 with a link is usually the site's logo, not the page's title.
        is_title = element.tag == "h1" and element.find("a") is None
        if is_title or (element.tag != "a" and not self._titled.isdisjoint(element)):
            self._titled.add(element)

    def _menus(self) -> Iterator[Element]:
        """Yield the menus, sidebars and footers, but not those that are nested in another."""
        stack = [(self._root, False)]
        while stack:
            element, is_in_section = stack.pop()
            if self._is_menu(element, is_in_section=is_in_section):
                yield element
            elif not self._is_indivisible(element):
                is_in_section = is_in_section or element.tag in _SECTIONS or _is_main(element)
                stack += [(child, is_in_section) for child in reversed(element)]

    def _is_menu(self, element: Element, *, is_in_section: bool) -> bool:
        tag = element.tag
        if tag in ("nav", "aside") or element.get("role") in _MENU_ROLES:
            return True
        if tag == "footer":
            return not is_in_section
        # Some sites wrap their article in a form, or in a box with the class "has-sidebar".
        has_most_text = 2 * self._chars[element] > self._chars[self._root]
        if element in self._titled or has_most_text:
            return False
        if tag in ("div", "ul"):
            names = f"{element.get('id', '')} {element.get('class', '')}".lower()
            is_named = bool(_MENU_NAME.search(names)) or element.get("role") == "banner"
            return is_named or self._is_hidden(element)
        return tag == "form" or (tag == "header" and not is_in_section)

    def _label(self, link: Element, inherited: int) -> list[Run]:
        """Return the start of a link's text, which may be the description of an image."""
        label = []
        chars_left = _LABEL_CHARS_MAX
        for marks, text in islice(self._runs(link, inherited), _LABEL_RUNS_MAX):
            # Leave room for whitespace, which `one_line` collapses.
            if words := one_line(text[: 5 * _LABEL_CHARS_MAX])[:chars_left]:
                label.append((marks, f"{words} "))
                chars_left -= len(words)
        return label

    def _runs(self, element: Element, inherited: int) -> Iterator[Run]:
        """Yield the text of `element` in order. Each run goes at most one level deeper."""
        if self._is_skipped(element):
            return
        marks = self._dialect.marks_of(element, inherited)
        yield marks, element.get("alt", element.text) or ""
        for child in element:
            yield from self._runs(child, marks)
            yield marks, child.tail or ""


def _detach(element: Element) -> Element:
    """Empty `element`, and return a paragraph with its content, to insert elsewhere."""
    paragraph = element.makeelement("div", {})
    copy = SubElement(paragraph, element.tag, element.attrib)
    copy.text = element.text
    copy.extend(element)
    tail = element.tail
    element.clear()
    element.text = " "  # keeps the words on both sides apart
    element.tail = tail
    return paragraph


def _is_main(element: Element) -> bool:
    return bool(element.tag == "main" or element.get("role") == "main")


def _address(base: str, href: str) -> str | None:
    """Return a link's absolute address without its fragment, or None if it has no usable one."""
    try:
        address = urljoin(base, href.strip()).partition("#")[0]
    except ValueError:
        return None
    if len(address) > ADDRESS_CHARS_MAX or not address.lower().startswith(_SCHEMES):
        return None
    return _BREAKS_ADDRESS.sub(lambda found: quote(found[0]), address)
