"""Fencing tokens for SQLAlchemy, which stop a process that has lost its lock from overwriting newer data.

    class Invoice(Fenced, Base):
        ...

    with hf.lock("invoice:42") as lease, Session(engine) as session:
        invoice = session.get_one(Invoice, 42, with_for_update=True)
        invoice.fence, invoice.paid = lease.token, True
        session.commit()                                  # StaleToken if a newer holder has written it

Use the mixin `Fenced` for ORM objects, and `execute_fenced` for UPDATE and DELETE statements.
"""

import sqlalchemy

from ...errors import Unsupported

if int(sqlalchemy.__version__.partition(".")[0]) < 2:
    raise Unsupported(f"this needs SQLAlchemy 2 or later, not {sqlalchemy.__version__}: pip install -U sqlalchemy")

from . import late_writes, refusals, rows, tracking
from .rows import Fenced
from .statements import execute_fenced

# Python 3.15 can put off an import until its name is used. This use makes the modules register their listeners now.
_WITH_LISTENERS = (late_writes, rows, tracking, refusals)

__all__ = ["Fenced", "execute_fenced"]
