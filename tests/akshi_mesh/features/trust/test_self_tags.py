"""Tags that the owner gives to the node itself."""

from contextlib import closing

from akshi_mesh.features.trust.members import MemberBook
from identity.trust import TrustStore
from sync.storage.database import MEMORY, Database
from tests.akshi_mesh.features.trust.world import ME, service_at


def test_self_assigned_tag_survives_a_restart_and_grants_nothing(tmp_path):
    me = ME.public_key

    def start():
        trust = service_at(tmp_path)
        trust.members = MemberBook(database, trust, me=lambda: me, network=str, note=print)
        return trust

    with closing(Database.open(MEMORY, schemas=())) as database:
        start().add("self", tags=["gpu", "old"])
        start().remove_tag("self", "old")
        trust = start()
        assert trust.self_tags == {"gpu"}
        assert trust.store == TrustStore()
        assert not {*trust.own_tags(), *trust.tags_of(me), *trust.tagged("gpu")}
