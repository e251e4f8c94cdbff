"""The dashboard: pages about this node, for its owner.

server.py      listens, checks each request, logs browsers in
session.py     login links and sessions, also those of paired browsers
proxied.py     the socket for a proxy
view.py        what a page function gets
refusals.py    the rule that would allow a refused call
keys.py        stand-ins for the keys in a form that is shown again
markdown.py    the answers of agents as HTML that does nothing
pages/         one module for each part of the dashboard, each with its `ROUTES`
templates/     Jinja2; `base.j2` is the frame of each page, `ui.j2` has its pieces
static/        the stylesheet and the scripts
"""
