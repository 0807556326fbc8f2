"""How to start a program under each monitoring tool, so that the tool talks to nobody but a mock of its agent.

Each tool loads itself through PYTHONPATH, so it also monitors every Python that the program starts.
"""

import os
import sys
from pathlib import Path

from tests.traced.agent import Agent

MONITORS = ("ddtrace", "opentelemetry", "sentry")

DATADOG_PRODUCTS = (
    "AGENTLESS",
    "APPSEC",
    "CIVISIBILITY",
    "CODE_ORIGIN_FOR_SPANS",
    "CRASHTRACKING",
    "DATA_STREAMS",
    "DYNAMIC_INSTRUMENTATION",
    "EXCEPTION_REPLAY",
    "FEATURE_FLAGS",
    "INSTRUMENTATION_TELEMETRY",
    "LLMOBS",
    "LOGS_OTEL",
    "METRICS_OTEL",
    "PROFILING",
    "REMOTE_CONFIGURATION",
    "RUNTIME_METRICS",
    "SYMBOL_DATABASE_UPLOAD",
    "TRACE_STATS_COMPUTATION",
)
"""What ddtrace does besides tracing. Some of these would connect to Datadog itself, and not to its agent."""


def python_under(monitor: str) -> list[str]:
    """Return the command that starts Python under a tool. It must be run in `environment`."""
    launchers = {"ddtrace": ["ddtrace-run"], "opentelemetry": ["opentelemetry-instrument"], "sentry": []}
    return [*(str(Path(sys.executable).with_name(name)) for name in launchers[monitor]), sys.executable]


def environment(monitor: str, agent: Agent) -> dict[str, str]:
    """Return this process's environment, with the tools' settings replaced by those that lead to ``agent``."""
    inherited = {name: value for name, value in os.environ.items() if not _may_redirect_reports(name)}
    # All tools are installed side by side, and one may load another as a plugin. So each gets its settings always.
    settings = {
        **{f"DD_{product}_ENABLED": "false" for product in DATADOG_PRODUCTS},
        "DD_TRACE_AGENT_URL": f"http://{agent.address}",
        "DD_DOGSTATSD_URL": f"udp://{agent.statsd_address}",
        "DD_TRACE_API_VERSION": "v0.4",
        "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{agent.address}",
        "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        "OTEL_METRICS_EXPORTER": "none",
        "OTEL_LOGS_EXPORTER": "none",
        "OTEL_EXPERIMENTAL_RESOURCE_DETECTORS": "otel",  # which reads only the environment
        "SENTRY_DSN": f"http://key@{agent.address}/1",
        "SENTRY_RELEASE": "test",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    if monitor == "opentelemetry":
        settings["OTEL_PYTHON_CONTEXT"] = "contextvars_context"
        settings["OTEL_PYTHON_LOG_CORRELATION"] = "true"
        settings["OTEL_PYTHON_LOG_LEVEL"] = "warning"
    if monitor == "sentry":
        folders = [str(Path(__file__).with_name("with_sentry")), inherited.get("PYTHONPATH")]
        settings["PYTHONPATH"] = os.pathsep.join(filter(None, folders))
    return inherited | settings


def _may_redirect_reports(variable: str) -> bool:
    return variable.startswith(("DD_", "_DD_", "DATADOG_", "OTEL_", "SENTRY_")) or variable.lower().endswith("_proxy")
