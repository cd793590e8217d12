"""Tables in Glue, and their permissions in Lake Formation."""

EVERYBODY = "IAM_ALLOWED_PRINCIPALS"


def change(call, principal, table, permissions, **more):
    call(Principal={"DataLakePrincipalIdentifier": principal}, Resource={"Table": table}, Permissions=permissions, **more)


def table_input(name, **more):
    storage = {
        "Columns": [{"Name": "id", "Type": "bigint"}, {"Name": "text", "Type": "string"}],
        "Location": f"s3://tables/{name}/",
        "InputFormat": "org.apache.hadoop.mapred.TextInputFormat",
        "OutputFormat": "org.apache.hadoop.hive.ql.io.HiveIgnoreKeyTextOutputFormat",
        "SerdeInfo": {
            "SerializationLibrary": "org.apache.hadoop.hive.serde2.lazy.LazySimpleSerDe",
            "Parameters": {"field.delim": ","},
        },
    }
    return {"Name": name, "StorageDescriptor": storage, "TableType": "EXTERNAL_TABLE", **more}
