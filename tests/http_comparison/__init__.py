"""The same HTTP requests, inside and outside the jail. `tests/libraries/test_http.py` runs them."""
