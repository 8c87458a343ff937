"""The guide's fence of an existing table, with a holder that is paused at each point."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event, current_thread, main_thread

import pytest
from harness.servers import Backend
from sqlalchemy import event, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from support import LIMIT, lose
from test_manual import example

import redfence

PAGE = "docs/guides/switching.md"


class Base(DeclarativeBase):
    pass


class Invoice(Base):
    __tablename__ = "invoices"
    number: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[int]


@pytest.mark.parametrize(
    ("is_fenced", "paused_before", "error", "paid"),
    [
        (True, "INSERT INTO lock_tokens", redfence.LeaseLost, 5),
        (True, "UPDATE invoices", DBAPIError, 5),
        (False, "UPDATE invoices", redfence.LeaseLost, 1),
    ],
)
def test_a_paused_holder_loses_no_payment(stack, rf, is_fenced, paused_before, error, paid):
    address = Backend(stack, "postgres").url.partition("://")[2].partition("?")[0]
    scope = {"redfence": redfence, "rf": rf, "Invoice": Invoice}
    exec(example(PAGE, "python", "FENCE", {"localhost/shop": address, "timeout=10s": "timeout=2s"}), scope)
    engine = scope["engine"]
    stack.callback(engine.dispose)
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.execute(text(example(PAGE, "sql")))
        session.add(Invoice(number=42, paid=0))

    leases = []
    fence = scope["fence"] if is_fenced else lambda session, lease: None
    scope["fence"] = lambda session, lease: leases.append(lease) or fence(session, lease)
    is_paused = Event()
    may_continue = Event()

    @event.listens_for(engine, "before_cursor_execute")
    def pause(connection, cursor, statement, *_):
        if paused_before in statement and current_thread() is not main_thread():
            is_paused.set()
            may_continue.wait(LIMIT)

    with ThreadPoolExecutor(1) as pool:
        late = pool.submit(scope["add_payment"], 42, 1)
        assert is_paused.wait(LIMIT)
        lose(leases[0])
        for _ in range(5):
            scope["add_payment"](42, 1)
        may_continue.set()
        assert isinstance(late.exception(), error)
    with Session(engine) as session:
        assert session.get(Invoice, 42).paid == paid
