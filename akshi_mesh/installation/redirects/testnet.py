"""Redirect `import testnet` to the package in Akshi's private directory."""

from akshi_mesh.installation.shadowing import follow_redirect

if __name__ in ("testnet", "__main__"):
    follow_redirect("testnet", as_main=__name__ == "__main__")
