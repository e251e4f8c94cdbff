"""Code that runs inside a native agent's jail, with no more permissions than the agent.

`image.py` copies these files into /etc/akshi in the jail, where the system's Python runs them. They
therefore use only the standard library of Python 3.8, and import each other by their bare names.
The `akshi_` prefix keeps them from shadowing the agent's own modules.

    akshi_agent.py   the public SDK for native Python agents (`import akshi_agent`)
    akshi_site.py    adapts `multiprocessing` and joblib to the jail, when Python starts
    acp/             the client that drives a coding agent, and its git code
    runner/          runs Python SDK agents; it has its own rules for imports
"""
