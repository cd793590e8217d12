"""Access keys are listed, revoked, and given expiries."""

import datetime as dt
from pathlib import Path

import pytest

import granary_client as granary


def test_keys_are_listed_and_ended(tmp_path: Path) -> None:
    file, end = tmp_path / "keys", dt.datetime(2999, 1, 1, tzinfo=dt.timezone(dt.timedelta(hours=2)))
    create = granary.connect("http://127.0.0.1:1").access.create_key
    keys = create("admin", file), create("ana", file, roles="analysts", expires=end)
    with granary.dev(settings={"auth.access_keys": f"file:{file}"}) as secured:
        admin, ana = (granary.connect(secured.endpoint, credentials=key).access for key in keys)
        key_id = str(keys[1].access_key_id)
        assert [key.principal for key in admin.keys()] == ["admin", "ana", "cluster"]
        assert admin.keys()[1] == granary.AccessKey(key_id, "ana", ["analysts"], "active", end, None, None)
        for wrong in (None, dt.datetime(2030, 1, 1)):
            with pytest.raises(granary.InvalidRequest):
                admin.expire_key(key_id, wrong)
        admin.expire_key(key_id, dt.datetime.fromtimestamp(0, dt.timezone.utc))
        with pytest.raises(granary.GranaryError, match="has expired"):
            ana.whoami()
        admin.expire_key(key_id, dt.timedelta(days=1))
        assert ana.whoami().principal == "ana"
        admin.revoke_key(key_id)
        with pytest.raises(granary.GranaryError, match="was revoked"):
            ana.whoami()
        listed = admin.keys()[1]
        assert listed.state == "revoked" and listed.revoked_at and listed.last_used_at
