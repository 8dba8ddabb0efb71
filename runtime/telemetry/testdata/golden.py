"""Prints golden.json: requests as the package opentelemetry-proto encodes them."""

import importlib
import json

json_format = importlib.import_module("google.protobuf.json_format")
logs = importlib.import_module("opentelemetry.proto.collector.logs.v1.logs_service_pb2")
metrics = importlib.import_module("opentelemetry.proto.collector.metrics.v1.metrics_service_pb2")

TIME = 1_700_000_000 * 10**9
RESOURCE = {"attributes": [{"key": "k8s.node.name", "value": {"string_value": "n1"}}]}
SCOPE = {"name": "sampan"}
RECORDS = [
    {
        "time_unix_nano": TIME,
        "severity_number": "SEVERITY_NUMBER_WARN",
        "severity_text": "WARN",
        "body": {"string_value": "é"},
        "attributes": [{"key": "k8s.event.count", "value": {"int_value": 0}}],
    },
    {"time_unix_nano": TIME, "body": {"string_value": ""}},
]
SUM = {
    "data_points": [{"start_time_unix_nano": 1, "time_unix_nano": TIME, "as_double": 1.5}],
    "aggregation_temporality": "AGGREGATION_TEMPORALITY_CUMULATIVE",
    "is_monotonic": True,
}
METRICS = [
    {"name": "g", "unit": "By", "gauge": {"data_points": [{"time_unix_nano": TIME, "as_int": 0}]}},
    {"name": "s", "unit": "s", "sum": SUM},
]
REQUESTS = {
    "logs": logs.ExportLogsServiceRequest(
        resource_logs=[{"resource": RESOURCE, "scope_logs": [{"scope": SCOPE, "log_records": RECORDS}]}]
    ),
    "metrics": metrics.ExportMetricsServiceRequest(
        resource_metrics=[{"resource": RESOURCE, "scope_metrics": [{"scope": SCOPE, "metrics": METRICS}]}]
    ),
}
GOLDEN = {
    name: {
        "protobuf": request.SerializeToString().hex(),
        "json": json_format.MessageToDict(request, use_integers_for_enums=True),
    }
    for name, request in REQUESTS.items()
}
print(json.dumps(GOLDEN, indent=1))
