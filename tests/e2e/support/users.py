"""A feature group of users, its records and the errors of calls, by boto3."""

import pytest
from botocore.exceptions import ClientError

ROLE = "arn:aws:iam::123456789012:role/feature-store"


def create_users(control, name, offline=True, online=True, **more):
    request = {
        "FeatureGroupName": name,
        "RecordIdentifierFeatureName": "user_id",
        "EventTimeFeatureName": "event_time",
        "FeatureDefinitions": [
            {"FeatureName": "user_id", "FeatureType": "String"},
            {"FeatureName": "trips", "FeatureType": "Integral"},
            {"FeatureName": "avg_trip_duration", "FeatureType": "Fractional"},
            {"FeatureName": "last_trip_time", "FeatureType": "String"},
            {"FeatureName": "event_time", "FeatureType": "String"},
        ],
        **more,
    }
    if online:
        request.setdefault("OnlineStoreConfig", {"EnableOnlineStore": True})
    if offline:
        request.setdefault("OfflineStoreConfig", {"S3StorageConfig": {"S3Uri": "s3://features/history"}})
        request["RoleArn"] = ROLE
    return control.create_feature_group(**request)


def record(**values):
    return [{"FeatureName": name, "ValueAsString": value} for name, value in values.items()]


def error_of(call, **arguments):
    with pytest.raises(ClientError) as caught:
        call(**arguments)
    response = caught.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Message"]


def get(runtime, name, user, **more):
    answer = runtime.get_record(FeatureGroupName=name, RecordIdentifierValueAsString=user, **more)
    return {value["FeatureName"]: value["ValueAsString"] for value in answer.get("Record", [])}


def code(call, *arguments, **more):
    with pytest.raises(ClientError) as refused:
        call(*arguments, **more)
    return refused.value.response["Error"]["Code"]
