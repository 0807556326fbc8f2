"""MongoDB's requests keep the application's context variables, which tracers need."""

import contextvars

import pymongo
import pytest

import holdfast
from holdfast.engines.document.stores.mongodb import MongoStore

pytestmark = pytest.mark.live


@pytest.mark.parametrize("name", ["trace", "SESSION", "TIMEOUT"])
def test_a_listener_sees_the_applications_own_variables(mongodb_url, name):
    class Tracer(pymongo.monitoring.CommandListener):
        def started(self, event):
            seen.add((event.command_name, variable.get(None)))

        def succeeded(self, event):
            pass

        failed = succeeded

    variable = contextvars.ContextVar(name)
    seen = set()
    with (
        pymongo.MongoClient(mongodb_url.partition("?")[0], directConnection=True, event_listeners=[Tracer()]) as mongo,
        holdfast.connect(MongoStore(mongo)) as hf,
    ):
        variable.set("request 7")
        hf.lock("traced").acquire().release()
    assert ("update", "request 7") in seen
