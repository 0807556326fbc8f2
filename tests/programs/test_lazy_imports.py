"""Programs under Python 3.15's PYTHON_LAZY_IMPORTS=all, which puts off each import until its name is used.

An earlier Python ignores that variable.
"""

import functools

import pytest

import holdfast


@pytest.fixture
def lazy(script):
    return functools.partial(script, PYTHON_LAZY_IMPORTS="all")


WRITES_WITH_AN_OLD_TOKEN = """
    import sys

    if sys.version_info >= (3, 15):  # SQLAlchemy itself needs this
        sys.set_lazy_imports_filter(lambda importer, *_: not importer.startswith("sqlalchemy"))

    from sqlalchemy import create_engine, text, update
    from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
    from holdfast import HoldfastError
    from holdfast.integrations.sqlalchemy import Fenced

    class Base(DeclarativeBase):
        pass

    class Invoice(Fenced, Base):
        __tablename__ = "invoice"
        id: Mapped[int] = mapped_column(primary_key=True)
        note: Mapped[str]

    def by_statement(session):
        session.execute(update(Invoice).values(note="stale"))

    def in_bulk(session):
        session.bulk_update_mappings(Invoice, [{"id": 1, "note": "stale"}])

    def in_a_second_transaction(session):
        invoice = session.get_one(Invoice, 1)
        invoice.fence, invoice.note = 10, "first"
        session.commit()
        session.execute(text("UPDATE invoice SET fence = 11"))
        session.commit()
        invoice.note = "stale"

    for write in (by_statement, in_bulk, in_a_second_transaction):
        engine = create_engine("sqlite://")
        Base.metadata.create_all(engine)
        with Session(engine) as session:
            session.execute(text("INSERT INTO invoice (id, note, fence) VALUES (1, 'newer', 9)"))
            try:
                write(session)
                session.commit()
            except HoldfastError as error:
                print(type(error).__name__)
"""


def test_fenced_rows_are_checked(lazy):
    assert lazy(WRITES_WITH_AN_OLD_TOKEN).split() == ["Misuse", "Misuse", "StaleToken"]


KEEPS_A_LEASE = """
    import asyncio, sys
    import holdfast

    async def take():
        return await holdfast.aio.connect().lock("report", ttl_s=600).acquire()

    if sys.argv[1] == "asyncio":
        loop = asyncio.new_event_loop()
        lease = loop.run_until_complete(take())
    else:
        lease = holdfast.connect().lock("report", ttl_s=600).acquire()
"""


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_a_lease_is_released_at_the_exit(lazy, redis_url, api):
    lazy(KEEPS_A_LEASE, api, HOLDFAST_URL=redis_url)
    with holdfast.connect(redis_url) as other:
        assert other.lock("report").try_acquire()


LOCKS_AFTER_CONNECT = """
    import sys
    import holdfast

    print(holdfast.__version__, file=sys.stderr)
    if sys.version_info >= (3, 15):  # the program's filter may come after holdfast's import
        sys.set_lazy_imports_filter(lambda *_: True)
    hf = holdfast.connect()
    loaded = set(sys.modules)
    with hf.lock("report"):
        print(*(name for name in set(sys.modules) - loaded if name.startswith("holdfast")))
"""


def test_a_lock_needs_no_further_module_of_holdfast_so_it_works_in_a_signal_handler(lazy):
    assert lazy(LOCKS_AFTER_CONNECT).split() == []


FILTERS_ITS_IMPORTS = """
    import sys

    if sys.version_info >= (3, 15):
        sys.set_lazy_imports_filter(lambda importer, name, *_: name != "colorsys")
    import holdfast

    holdfast.connect()
    import colorsys, wave

    assert "colorsys" in sys.modules
    assert ("wave" in sys.modules) == (sys.version_info < (3, 15))
"""


def test_the_programs_filter_still_decides_for_its_own_imports(lazy):
    lazy(FILTERS_ITS_IMPORTS)


LACKS_ITS_DRIVER = """
    import sys
    import holdfast

    sys.modules["pymysql"] = None
    try:
        holdfast.connect("mysql://root@127.0.0.1:1/shop")
    except holdfast.Unsupported as error:
        print(error)
"""


def test_connect_names_a_missing_driver(lazy):
    assert "pip install 'pymysql" in lazy(LACKS_ITS_DRIVER)


PAYS = """
    import holdfast
    from shop import Receipt

    print(holdfast.connect().once("pay:7").call(lambda: Receipt(12)))
"""


def test_a_duplicate_gets_a_result_whose_class_it_has_not_used_yet(lazy, tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").write_text("from .receipts import Receipt")
    (tmp_path / "shop/receipts.py").write_text("import dataclasses\n@dataclasses.dataclass\nclass Receipt: cents: int")
    assert lazy(PAYS) == lazy(PAYS) == "Receipt(cents=12)\n"
