"""Redirect `import identity` to the package in Akshi's private directory."""

from akshi_mesh.installation.shadowing import follow_redirect

if __name__ in ("identity", "__main__"):
    follow_redirect("identity", as_main=__name__ == "__main__")
