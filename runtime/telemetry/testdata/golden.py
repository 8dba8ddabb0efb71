"""Prints golden.json: requests as the package opentelemetry-proto encodes them."""

import base64
import importlib
import json

json_format = importlib.import_module("google.protobuf.json_format")
logs = importlib.import_module("opentelemetry.proto.collector.logs.v1.logs_service_pb2")
metrics = importlib.import_module("opentelemetry.proto.collector.metrics.v1.metrics_service_pb2")
traces = importlib.import_module("opentelemetry.proto.collector.trace.v1.trace_service_pb2")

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
SPAN = {
    "trace_id": (0xAB).to_bytes(16),
    "span_id": (1).to_bytes(8),
    "name": "GET",
    "kind": "SPAN_KIND_SERVER",
    "start_time_unix_nano": TIME,
    "end_time_unix_nano": TIME + 5,
    "attributes": [{"key": "server.port", "value": {"int_value": 80}}],
}
CHILD = SPAN | {
    "span_id": (2).to_bytes(8),
    "parent_span_id": (1).to_bytes(8),
    "trace_state": "a=1",
    "kind": "SPAN_KIND_CLIENT",
    "status": {"code": "STATUS_CODE_ERROR"},
}
REQUESTS = {
    "logs": logs.ExportLogsServiceRequest(
        resource_logs=[{"resource": RESOURCE, "scope_logs": [{"scope": SCOPE, "log_records": RECORDS}]}]
    ),
    "metrics": metrics.ExportMetricsServiceRequest(
        resource_metrics=[{"resource": RESOURCE, "scope_metrics": [{"scope": SCOPE, "metrics": METRICS}]}]
    ),
    "traces": traces.ExportTraceServiceRequest(
        resource_spans=[{"resource": RESOURCE, "scope_spans": [{"scope": SCOPE, "spans": [SPAN, CHILD]}]}]
    ),
}
GOLDEN = {
    name: {
        "protobuf": request.SerializeToString().hex(),
        "json": json_format.MessageToDict(request, use_integers_for_enums=True),
    }
    for name, request in REQUESTS.items()
}
# Unlike protobuf's JSON, OTLP's has IDs in hexadecimal digits.
for span in GOLDEN["traces"]["json"]["resourceSpans"][0]["scopeSpans"][0]["spans"]:
    for key in span.keys() & {"traceId", "spanId", "parentSpanId"}:
        span[key] = base64.b64decode(span[key]).hex()
print(json.dumps(GOLDEN, indent=1))
