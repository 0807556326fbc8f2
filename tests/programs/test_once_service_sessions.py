"""Programs whose function under `once` writes through a session that is no argument."""

import pytest

SHOP = """
    import contextlib

    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

    import holdfast

    class Base(DeclarativeBase):
        pass

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)

    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    hf = holdfast.connect()
    runs = []

    class Orders:
        def __init__(self, session):
            self.session = session

        def place(self):
            runs.append(WORK)

    for fails in (True, False, False):
        with contextlib.suppress(ConnectionError), Session(engine) as session, session.begin():
            # The first transaction has its connection, and a pending row, before the process first uses `once`.
            session.execute(text("SELECT 1"))
            session.add(Order())
            hf.once("order:7").call(Orders(session).place)
            if fails:
                raise ConnectionError
    print(len(runs))
"""


@pytest.mark.parametrize(
    "write",
    [
        "self.session.add(Order(id=7))",
        "self.session.execute(text('INSERT INTO orders VALUES (7)'))",
        "self.session.bulk_insert_mappings(Order, [{'id': 7}])",
    ],
)
def test_an_order_that_was_rolled_back_is_placed_again(script, write):
    assert script(SHOP.replace("WORK", write)) == "2\n"


def test_a_function_that_only_reads_is_not_repeated_after_a_rollback(script):
    assert script(SHOP.replace("WORK", "self.session.query(Order).count()")) == "1\n"
