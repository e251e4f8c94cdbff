"""The dashboard's page handlers. `server.py` serves the `ROUTES` of every module here.

Each module covers one section. Handlers call operations as the owner and pass the results to a
template. Forms call the same operations as the CLI, so pages contain no policy and never access
services directly. Start with `spending.py`, a small example. ADR 0018 explains why the pages are
plain HTML.
"""
