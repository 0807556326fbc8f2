import pytest

import holdfast
from holdfast.routing.router_base import RouterBase
from tests.routing.fleet import Fleet


@pytest.fixture(params=["sync", "aio"])
def fleet(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Fleet:
    made = Fleet(holdfast.Router if request.param == "sync" else holdfast.aio.Router)
    monkeypatch.setattr(RouterBase, "_now", staticmethod(lambda: made.now))
    monkeypatch.setattr(RouterBase, "_random", staticmethod(lambda: 1.0))
    made.open()
    return made
