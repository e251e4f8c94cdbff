"""The pages of the dashboard. `server.py` serves the `ROUTES` of each module here.

A module is one subject of the menu. Its functions call operations as the owner, and give the
results to a template; a form calls the operation that the command calls. So a page decides nothing,
and knows no service. `spending.py` is a small example. ADR 0018 says why the pages are plain HTML.
"""
