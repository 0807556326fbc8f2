"""Tables of SQLAlchemy, as a user writes them. Type checkers find no error in them."""

# pyright: strict

from typing import assert_type

from sqlalchemy import CursorResult, create_engine, update
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column

import holdfast
from holdfast.integrations.sqlalchemy import Fenced, execute_fenced


class Base(DeclarativeBase):
    pass


class Invoice(Fenced, Base):
    __tablename__ = "invoices"
    id: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[bool] = mapped_column(default=False)


class Order(Fenced, MappedAsDataclass, Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


hf = holdfast.connect()
engine = create_engine("sqlite://")


@hf.lock("invoice:{number}", on_busy="skip", timeout_s=3)
def pay(number: int) -> int:
    with hf.lock(f"invoice:{number}") as lease, Session(engine) as session, session.begin():
        invoice = session.get_one(Invoice, number, with_for_update=True)
        invoice.fence, invoice.paid = lease.token, True
        assert_type(invoice.fence, int)
        return execute_fenced(session, update(Order).where(Order.fence < 5, Order.id == number), lease).rowcount


async def cancel(session: AsyncSession, lease: holdfast.aio.Lease) -> CursorResult[object]:
    return await execute_fenced(session, update(Invoice).values(paid=False), lease)


assert_type(pay(1), int | None)
