"""Imported IAM documents: the server must decide as moto's evaluator does, and as AWS documents it.

moto has no NotResource and no `?`, minds the case of actions, and takes a condition that does not hold for a Deny. So
the random documents have none of these. They have expected values here and in `crates/policies/src/iam/tests.rs`.
"""

import collections
import json
import os
import random
import subprocess

import grpc
import pytest
from moto.iam.access_control import IAMPolicy

from reflected import Reflected
from servers import Server, binary
from users import create_users

PERMITTED, DENIED, NEUTRAL = "PERMITTED", "DENIED", "NEUTRAL"
SAGEMAKER = "arn:aws:sagemaker:us-east-1:000000000000:"
ANY_GROUP = "arn:aws:sagemaker:*:*:feature-group/"
TAGS = {"users": {"team": "growth"}, "users-eu": {"Team": "growth", "PII": "true"}, "Ads": {"team": "ads"}, "raw": {}}
GROUPS = [f"{SAGEMAKER}feature-group/{name}" for name in TAGS]
OBJECTS = ["arn:aws:s3:::features/history/users", "arn:aws:s3:::features/metadata/v1", "arn:aws:s3:::results/users"]
TABLE = "arn:aws:glue:us-east-1:000000000000:table/sagemaker_featurestore/users"
RESOURCES = {
    "sagemaker:GetRecord": GROUPS,
    "sagemaker:BatchGetRecord": GROUPS,
    "sagemaker:PutRecord": GROUPS,
    "sagemaker:DeleteRecord": GROUPS,
    "sagemaker:DescribeFeatureGroup": GROUPS,
    "sagemaker:DeleteFeatureGroup": GROUPS,
    "sagemaker:ListFeatureGroups": ["*"],
    "granary:ReadHistory": GROUPS,
    "granary:DescribeFeatureService": [f"{SAGEMAKER}feature-service/users"],
    "granary:ChangePolicies": ["*"],
    "athena:StartQueryExecution": ["arn:aws:athena:us-east-1:000000000000:workgroup/primary"],
    "glue:GetTable": [TABLE],
    "glue:GetTables": [TABLE],
    "s3:GetObject": OBJECTS,
    "s3:PutObject": OBJECTS,
}
REQUESTS = [(action, arn) for action, arns in RESOURCES.items() for arn in arns]


class Access:
    """Imports documents for the role `team`, each in place of the last, and asks the server for decisions."""

    def __init__(self, channel, directory):
        self.reflected = Reflected(channel)
        self.file = directory / "team.json"

    def translate(self, statements, *flags):
        self.file.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        command = [binary(), "access", "import", self.file, *flags]
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    def put(self, statements, *flags):
        """Returns the notes."""
        done = self.translate(statements, *flags)
        assert done.returncode == 0, (statements, done.stderr)
        self.reflected.call("granary.v1.Access/PutPolicy", json.dumps({"name": "imported", "text": done.stdout}))
        return done.stderr

    def decide(self, action, resource, **more):
        """The decision in moto's words, for an ARN or the name of a feature group."""
        name = resource.partition("/")[2] if resource.startswith(SAGEMAKER) else resource.strip("*")
        request = {"principal": "alice", "roles": ["team"], "action": action, "resource": name, **more}
        answer = self.reflected.call("granary.v1.Access/Explain", json.dumps(request))
        assert "hiddenFeatures" not in answer, self.file.read_text()
        return PERMITTED if answer.get("allowed") else DENIED if "statementId" in answer else NEUTRAL


@pytest.fixture(scope="module")
def access(tmp_path_factory):
    directory = tmp_path_factory.mktemp("iam")
    with Server(directory) as server:
        control = server.client("sagemaker")
        for name, tags in TAGS.items():
            create_users(control, name, offline=False, Tags=[{"Key": k, "Value": v} for k, v in tags.items()])
        with grpc.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            yield Access(channel, directory)


def with_wildcards(rng, text):
    for _ in range(rng.choice([0, 0, 1, 1, 2])):
        start, end = sorted(rng.choice([0, len(text), rng.randint(0, len(text))]) for _ in range(2))
        text = f"{text[:start]}*{text[end:]}"
    return text


def random_action(rng, action):
    service, name = action.split(":")
    return rng.choices([f"{service}:{with_wildcards(rng, name)}", "*", "kms:Decrypt"], [18, 1, 1])[0]


def random_resource(rng, action, effect):
    arn = rng.choice(RESOURCES[action])
    if arn == "*" or rng.random() < 0.1:
        return "*"
    # Unlike on AWS, a Deny covers other regions and letter cases too.
    elsewhere = 1 if effect == "Allow" else 0
    arn = rng.choices([arn, arn.lower(), arn[:-1], arn.replace("east", "west")], [7, elsewhere, 1, elsewhere])[0]
    _, partition, service, *others = arn.split(":")
    return ":".join(["arn", with_wildcards(rng, partition), service, *(with_wildcards(rng, it) for it in others)])


def random_statement(rng):
    chosen = rng.sample(list(RESOURCES), rng.randint(1, 4))
    actions = [random_action(rng, action) for action in chosen]
    effect = rng.choice(["Allow", "Allow", "Deny"])
    resources = [random_resource(rng, rng.choice(chosen), effect) for _ in range(rng.choice([1, 1, 2, 3, 12]))]
    return {
        "Effect": effect,
        rng.choice(["Action", "Action", "NotAction"]): actions if len(actions) > 1 else actions[0],
        "Resource": resources if len(resources) > 1 else resources[0],
    }


def statement(effect, action, resource="*", **condition):
    return {"Effect": effect, "Action": action, "Resource": resource, **({"Condition": condition} if condition else {})}


def test_random_documents_give_the_decisions_of_moto(access):
    counts = collections.Counter()
    for seed in range(int(os.environ.get("IAM_DOCUMENTS", "25"))):
        rng = random.Random(seed)
        # A document is refused if none of its statements can apply, so the last one always can.
        statements = [random_statement(rng) for _ in range(rng.randint(1, 5))]
        statements.append(statement("Allow", "sagemaker:Search"))
        access.put(statements, "--skip-unknown-actions")
        oracle = IAMPolicy(access.file.read_text())
        for action, arn in REQUESTS:
            needed = [("granary:RunQuery", "*")] * (action == "granary:ReadHistory") + [(action, arn)]
            decisions = [oracle.is_action_permitted(*it).name for it in needed]
            expected = next((it for it in decisions if it != PERMITTED), PERMITTED)
            assert access.decide(action, arn) == expected, (seed, action, arn, statements)
            counts[expected] += 1
    assert min(counts[it] for it in (PERMITTED, DENIED, NEUTRAL)) > counts.total() / 10, counts


def test_an_execution_role_is_imported_only_without_the_actions_of_other_services(access):
    statements = [
        statement("Allow", ["s3:PutObject", "s3:GetBucketAcl", "s3:PutObjectAcl"], "arn:aws:s3:::*features*"),
        statement("Allow", "s3:GetObject", "arn:aws:s3:::*features*/metadata/*"),
        statement("Allow", ["glue:GetTable", "glue:UpdateTable"], "arn:aws:glue:*:*:table/sagemaker_featurestore/*"),
        statement("Allow", "sagemaker:*Record", "arn:aws:sagemaker:us-east-1:111122223333:feature-group/*"),
        statement("Allow", "iam:PassRole", StringEquals={"iam:PassedToService": "sagemaker.amazonaws.com"}),
    ]
    unknown = ["s3:GetBucketAcl", "s3:PutObjectAcl", "iam:PassRole"]
    refused = access.translate(statements)
    assert refused.returncode != 0 and not refused.stdout
    assert all(name in refused.stderr for name in unknown), refused.stderr

    notes = access.put(statements, "--skip-unknown-actions")
    assert all(part in notes for part in [*unknown, "granary:ReadHistory", "111122223333"]), notes
    assert [request for request in REQUESTS if access.decide(*request) == PERMITTED] == [
        ("glue:GetTable", TABLE),
        ("s3:GetObject", OBJECTS[1]),
        ("s3:PutObject", OBJECTS[0]),
        ("s3:PutObject", OBJECTS[1]),
    ]


def test_a_team_reaches_its_groups_by_tags_and_from_its_network(access):
    access.put([
        statement("Allow", "sagemaker:*", f"{ANY_GROUP}*", StringEquals={"sagemaker:ResourceTag/team": "growth"}),
        statement("Deny", "sagemaker:*GetRecord", StringEquals={"aws:ResourceTag/pii": "true"}),
        statement("Deny", "sagemaker:PutRecord", NotIpAddress={"aws:SourceIp": ["10.0.0.0/8", "2001:db8::/32"]}),
        statement("Deny", "sagemaker:Delete*", Bool={"aws:SecureTransport": "false"}),
        statement("Deny", "*", DateLessThan={"aws:CurrentTime": "2020-01-01T00:00:00Z"}),
    ])
    assert [access.decide("GetRecord", group) for group in TAGS] == [PERMITTED, DENIED, NEUTRAL, NEUTRAL]
    puts = [access.decide("PutRecord", "users-eu", source_ip=ip) for ip in ("10.1.2.3", "2001:db8::1", "192.0.2.1")]
    assert puts == [PERMITTED, PERMITTED, DENIED]
    assert access.decide("DeleteRecord", "users") == DENIED
    assert access.decide("GetRecord", "users", roles=["others"]) == NEUTRAL


def test_a_guardrail_with_negations_leaves_the_other_reads_whole(access):
    notes = access.put([
        statement("Allow", "*"),
        {"Sid": "ReadOnly", "Effect": "Deny", "NotAction": ["SageMaker:get*", "sagemaker:List*"], "Resource": "*"},
        {"Sid": "OnlyUsers", "Effect": "Deny", "Action": "*", "NotResource": f"{ANY_GROUP}users*"},
    ])
    assert "granary:ChangePolicies" in notes
    allowed = [request for request in REQUESTS if access.decide(*request) != DENIED]
    assert allowed == [("sagemaker:GetRecord", arn) for arn in GROUPS[:2]]


def test_a_tag_cannot_pass_for_another(access):
    access.put([statement("Allow", "sagemaker:GetRecord", StringEquals={"aws:ResourceTag/owner": "growth"})])
    for key, expected in [("aws:ResourceTag/owner", NEUTRAL), ("Owner", PERMITTED)]:
        for change in ({"set": {key: "growth"}}, {"remove": [key]}):
            access.reflected.call("granary.v1.FeatureStore/UpdateTags", json.dumps({"feature_group": "raw", **change}))
            assert access.decide("GetRecord", "raw") == (expected if "set" in change else NEUTRAL)


@pytest.mark.parametrize("resource", ["catalog", "database/sagemaker_featurestore", "table/sagemaker_featurestore/*"])
def test_a_deny_for_another_account_covers_a_table_and_what_contains_it(access, resource):
    access.put([statement("Allow", "glue:*"), statement("Deny", "glue:*", f"arn:aws:glue:eu-west-1:123456789012:{resource}")])
    assert access.decide("glue:GetTable", TABLE) == DENIED
