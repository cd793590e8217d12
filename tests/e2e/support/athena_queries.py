"""Runs queries through Athena's API."""

from servers import wait_until

OUTPUT = "s3://athena-results/tests/"


def start(athena, sql, database="sagemaker_featurestore", **more):
    request = {
        "QueryString": sql,
        "QueryExecutionContext": {"Database": database, "Catalog": "AwsDataCatalog"},
        "ResultConfiguration": {"OutputLocation": OUTPUT},
        **more,
    }
    return athena.start_query_execution(**request)["QueryExecutionId"]


def ended(athena, execution_id, seconds=60):
    def look():
        execution = athena.get_query_execution(QueryExecutionId=execution_id)["QueryExecution"]
        return execution if execution["Status"]["State"] in ("SUCCEEDED", "FAILED", "CANCELLED") else None

    return wait_until(look, seconds, f"the end of {execution_id}")


def body(s3, location):
    bucket, key = location.removeprefix("s3://").split("/", 1)
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read().decode()


def run(athena, s3, sql, **more):
    """The CSV of a query that succeeds."""
    execution = ended(athena, start(athena, sql, **more))
    assert execution["Status"]["State"] == "SUCCEEDED", execution["Status"]
    return body(s3, execution["ResultConfiguration"]["OutputLocation"])


def failure(athena, sql, **more):
    execution = ended(athena, start(athena, sql, **more))
    assert execution["Status"]["State"] == "FAILED", execution["Status"]
    return execution["Status"]["StateChangeReason"]
