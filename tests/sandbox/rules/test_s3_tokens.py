"""A list continues only with a token that the server issued for the same prefix and key."""

from urllib.parse import quote
from xml.etree import ElementTree

import pytest

from sandbox.errors import ActFailed
from sandbox.rules.endpoint import Url
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.s3_requests import recognize
from sandbox.rules.s3_signatures import AccessKey
from sandbox.rules.s3_tokens import url_for_server, with_sealed_token

GRANT = BucketGrant("s3://prices/2027/", "https://s3.example", "eu-north-1", "key")
KEY = AccessKey("id", "secret")
PAGE = "<R><NextContinuationToken>2027/é&#34;a.csv</NextContinuationToken><More/></R>".encode()


def listing(token="", prefix="2027/"):
    query = f"continuation-token={quote(token)}&delimiter=&prefix={prefix}"
    return recognize([GRANT], Url.parse(f"{GRANT.url}/prices?{query}"), "GET", (), has_body=False)


def sealed_token():
    return ElementTree.fromstring(with_sealed_token(PAGE, listing(), KEY))[0].text


SEALED = sealed_token()


def test_server_gets_its_own_token_back():
    assert url_for_server(listing(sealed_token()), KEY) == listing('2027/é"a.csv').url


def test_list_without_a_token_is_unchanged():
    assert with_sealed_token(b"<R/>", listing(), KEY) == b"<R/>"
    assert url_for_server(listing(), KEY) == listing().url


@pytest.mark.parametrize(
    ("request_", "key"),
    [
        (listing("2026/"), KEY),
        (listing("2026/.é"), KEY),
        (listing(SEALED.replace("2027/", "2026/")), KEY),
        (listing(SEALED, prefix="2027/tea/"), KEY),
        (listing(SEALED), AccessKey("id", "other")),
    ],
)
def test_other_token_is_refused(request_, key):
    with pytest.raises(ActFailed, match="continuation token"):
        url_for_server(request_, key)
