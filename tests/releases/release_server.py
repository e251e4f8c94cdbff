"""The fork server of an earlier release, which that release's interpreter runs as a script."""

import gc
import sys
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path


def main():
    sys.path.append(str(Path(__file__).parents[1]))  # `tests` names the release's own package
    from fork_server import finish, serve

    sys.path.pop()
    gc.disable()
    package = "akshi_mesh.program" if find_spec("akshi_mesh.program") else "akshi_mesh.cli"
    import_module(f"{package}.main")
    import_module("akshi_mesh.node")
    gc.freeze()
    gc.enable()
    _isolated, flag, text, *arguments = serve()
    sys.argv = [flag, *arguments]
    try:
        exec(text, {"__name__": "__main__"})
    except SystemExit as request:
        finish(request.code)


if __name__ == "__main__":
    main()
