"""Redirect `import sync` to the package in Akshi's private directory."""

from akshi_mesh.installation.shadowing import follow_redirect

if __name__ in ("sync", "__main__"):
    follow_redirect("sync", as_main=__name__ == "__main__")
