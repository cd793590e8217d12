"""A restriction in a request to an AWS API is enforced or refused, never accepted and ignored."""

import json

import pytest
from users import code, create_users, error_of

OBJECT = {"Bucket": "files", "Key": "a", "Body": b"a"}
DENY = {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::files/*"}


@pytest.mark.parametrize(
    "restriction, refusal",
    [
        ({"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "alias/a"}, "NotImplemented"),
        ({"ServerSideEncryption": "AES256"}, "NotImplemented"),
        ({"ObjectLockLegalHoldStatus": "ON"}, "NotImplemented"),
        ({"ExpectedBucketOwner": "123456789012"}, "AccessDenied"),
    ],
)
def test_an_object_is_not_stored_without_its_protection(server, restriction, refusal):
    s3 = server.client("s3")
    assert code(s3.put_object, **OBJECT, **restriction) == refusal
    assert code(s3.head_object, Bucket="files", Key="a") == "404"


def test_other_restrictions_without_effect_are_refused(server, control, name):
    s3, athena, glue = map(server.client, ("s3", "athena", "glue"))
    s3.create_bucket(Bucket="files")
    assert code(s3.put_bucket_policy, Bucket="files", Policy=json.dumps({"Statement": [DENY]})) == "NotImplemented"
    results = {"OutputLocation": "s3://files/", "EncryptionConfiguration": {"EncryptionOption": "SSE_S3"}}
    assert (
        "EncryptionConfiguration"
        in error_of(athena.start_query_execution, QueryString="SELECT 1", ResultConfiguration=results)[2]
    )
    assert (
        code(glue.create_database, DatabaseInput={"Name": "closed", "CreateTableDefaultPermissions": []})
        == "InvalidInputException"
    )
    assert (
        "Visibility"
        in error_of(control.search, Resource="FeatureGroup", VisibilityConditions=[{"Key": "Tags.a", "Value": "b"}])[2]
    )
    offline = {"S3StorageConfig": {"S3Uri": "s3://features/history", "KmsKeyId": "alias/a"}}
    assert "not on S3" in error_of(lambda: create_users(control, name, OfflineStoreConfig=offline))[2]
