"""Check a page with axe-core."""

from axe_playwright_python.base import AXE_SCRIPT, AxeResults
from playwright.sync_api import Page

# The browser keeps an init script, and its compiled code, for the page's later documents.
DEFINE_LOADER = f"void (window.loadAxe = function () {{ {AXE_SCRIPT}\n}})"
RUN = """async options => {
  if (!window.axe) loadAxe();
  return {violations: (await axe.run({resultTypes: ["violations"], ...options})).violations};
}"""


def violations(page: Page, **options: object) -> str:
    """Return a report of the page's accessibility violations, or "" if it has none."""
    if not page.evaluate("'loadAxe' in window"):
        page.add_init_script(DEFINE_LOADER)
        page.evaluate(DEFINE_LOADER)
    found = AxeResults(page.evaluate(RUN, options))
    return found.generate_report() if found.violations_count else ""
