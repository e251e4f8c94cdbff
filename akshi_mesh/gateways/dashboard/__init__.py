"""The web interface through which the owner manages a node. Start with `server.py`.

server.py      the HTTP server, request checks and login
session.py     login links and sessions, including those of paired browsers
proxied.py     the Unix socket for a reverse proxy
view.py        the request context passed to page handlers
refusals.py    suggested rules that would allow a refused call
keys.py        masking of API keys in redisplayed forms
markdown.py    safe rendering of agent output
pages/         one module per section, each with its `ROUTES`
templates/     Jinja2 templates; `base.j2` is the layout and `ui.j2` has shared macros
static/        the stylesheet and scripts
"""
