"""A pytest plugin that gives the programs of gevent and Django what the monitoring tools' manuals demand for them."""

import pytest

PATCH_FIRST = "OTEL_PYTHON_AUTO_INSTRUMENTATION_EXPERIMENTAL_GEVENT_PATCH"
"""The variable that has gevent patch before OpenTelemetry starts. Our start of Sentry heeds it too."""


@pytest.fixture(autouse=True)
def _prepare_the_host(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    test = request.node.nodeid.lower()
    if "gevent" in test:
        monkeypatch.setenv(PATCH_FIRST, "patch_all")
    if "django" in test:  # OpenTelemetry would otherwise configure Django with empty settings
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "django_settings")
