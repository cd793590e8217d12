#!/usr/bin/env bash
# Feast: a feature service that has one view both plainly and under an alias is applied, and then fails each online read.
#
# Expected: users__age = 30 and friend__age = 40, since the two uses have different names and different keys.
# Seen:     `apply` accepts the service, and `get_online_features` raises a TypeError about comparing a text with None.
# Versions: feast 0.68.0, pandas 2.3.3.
#
# Why it matters: "a user and the user's friend" is the usual reason for an alias, and the error names neither.
# Instead: give both uses an alias.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
export TMPDIR="$folder"
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --no-compile --disable-pip-version-check feast==0.68.0 pandas==2.3.3

cat > "$folder/program.py" <<'PROGRAM'
import pandas
from feast import Entity, FeatureService, FeatureStore, FeatureView, Field, FileSource, RepoConfig, ValueType
from feast.types import Int64

rows = pandas.DataFrame({"id": [1, 2], "age": [30, 40], "at": pandas.Timestamp("2026-01-01", tz="UTC")})
rows.to_parquet("users.parquet")
store = FeatureStore(config=RepoConfig(project="p", provider="local", registry="registry.db", entity_key_serialization_version=3,
                                       online_store={"type": "sqlite", "path": "online.db"}))
user = Entity(name="user", join_keys=["id"], value_type=ValueType.INT64)
users = FeatureView(name="users", entities=[user], schema=[Field(name="id", dtype=Int64), Field(name="age", dtype=Int64)],
                    source=FileSource(path="users.parquet", timestamp_field="at"))
friend = users.with_name("friend").with_join_key_map({"id": "friend_id"})
services = [FeatureService(name="one_alias", features=[users, friend]),
            FeatureService(name="two_aliases", features=[users.with_name("own"), friend])]
store.apply([user, users, *services])
store.write_to_online_store("users", rows)
for service in services:
    try:
        read = store.get_online_features(store.get_feature_service(service.name), [{"id": 1, "friend_id": 2}], full_feature_names=True)
        print(service.name, sorted(item for item in read.to_dict().items() if "age" in item[0]))
    except Exception as error:
        print(service.name, f"{type(error).__name__}: {error}")
PROGRAM

expected=$(cat <<'EXPECTED'
one_alias TypeError: '<' not supported between instances of 'str' and 'NoneType'
two_aliases [('friend__age', [40]), ('own__age', [30])]
EXPECTED
)

seen=$(cd "$folder" && venv/bin/python program.py)
echo "$seen"
if [ "$seen" != "$expected" ]; then
    echo "The behaviour changed. This was expected:" >&2
    echo "$expected" >&2
    exit 1
fi
echo "As described: the behaviour has not changed."
