"""Start the Sentry SDK in every Python that has this folder on its path, as an application's first lines would."""

import os

if "OTEL_PYTHON_AUTO_INSTRUMENTATION_EXPERIMENTAL_GEVENT_PATCH" in os.environ:
    from gevent import monkey

    monkey.patch_all()

import asyncio
import logging

import sentry_sdk
from sentry_sdk.integrations.asyncio import AsyncioIntegration, patch_asyncio
from sentry_sdk.integrations.logging import LoggingIntegration

sentry_sdk.init(
    dsn=os.environ["SENTRY_DSN"],
    spotlight=False,
    traces_sample_rate=1.0,
    integrations=[AsyncioIntegration(), LoggingIntegration(event_level=logging.ERROR)],
)


class _Policy(asyncio.DefaultEventLoopPolicy):
    """Sentry wraps the tasks only of the loop in which it is started. This makes it wrap those of every loop."""

    def new_event_loop(self):
        loop = super().new_event_loop()
        loop.call_soon(patch_asyncio)
        return loop


asyncio.set_event_loop_policy(_Policy())
