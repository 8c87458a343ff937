//! A key that many locks have used keeps the mark of each.

use std::assert_matches;

use redfence::FencingToken;
use redfence::memory::{BackendId, Change, Fence, Read, Store, Written};

use crate::database::Database;
use crate::fixture::{Fixture, StoreKind};
use crate::support::live;

const ORDERS: u64 = 100;

fn fence(order: u64, token: u64) -> Fence {
    Fence::new(BackendId::new("redlock"), FencingToken::from_wire(token)).for_lock(&format!("orders/{order}"))
}

/// Each order updates the total under its own lock, with the token `10 + order`.
async fn add_orders(store: &dyn Store) {
    for order in 0..ORDERS {
        let holder = fence(order, 10 + order);
        store.read("total", Some(&holder)).await.expect("a reply");
        let written = store.write("total", Change::set(b"x").under(&holder)).await.expect("a reply");
        assert_eq!(written, Written::Applied { version: order + 1 });
    }
}

#[live(multi_thread, on = StoreKind::ALL)]
async fn no_mark_is_dropped(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    add_orders(&*store).await;
    let unnamed = Fence::new(BackendId::new("redlock"), FencingToken::from_wire(1));
    let largest = FencingToken::from_wire(10 + ORDERS - 1);
    for order in 0..ORDERS - 1 {
        let token = FencingToken::from_wire(10 + order);
        let earlier = store.read("total", Some(&fence(order, 9 + order))).await.expect("a reply");
        assert_eq!(earlier, Read::Fenced { seen: token }, "an earlier holder of order {order}");
        let stale = store.write("total", Change::set(b"y").under(&fence(order, token.get()))).await;
        assert_matches!(stale, Ok(Written::Fenced { .. }), "order {order} has missed a write: {stale:?}");
        assert_eq!(
            store.read("total", Some(&unnamed)).await.expect("a reply"),
            Read::Fenced { seen: largest }
        );
    }
}

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn the_row_stays_small_and_its_other_marks_end_with_the_key(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    add_orders(&*store).await;
    let database = Database::connect(&fixture, kind).await;
    let assert =
        async |condition: &str| database.execute(&format!("DO $$ BEGIN ASSERT {condition}; END $$")).await;
    assert("(SELECT count(*) FROM redfence_value, jsonb_object_keys(marks)) <= 17").await;
    assert("EXISTS (SELECT FROM redfence_mark)").await;
    store.forget("total").await.expect("a reply");
    assert("NOT EXISTS (SELECT FROM redfence_mark)").await;
}

/// How clients of 0.4.0 and 0.5.0 renew a reservation, here that of the first order.
const OLD_RENEWAL: &str = "WITH renewed AS MATERIALIZED (SELECT 'total' AS key WHERE (
        SELECT encode('orders/0', 'hex') = ANY (v.stale) AND (v.marks ->> encode('orders/0', 'hex'))::numeric = 10
        FROM redfence_value v WHERE v.key = 'total' FOR UPDATE) IS NOT TRUE)
    SELECT f.* FROM renewed r, LATERAL redfence_fetch('1000', r.key, 'redlock', 10, 'orders/0', 1000000, false) f";

#[live(multi_thread, on = StoreKind::POSTGRES)]
async fn an_old_clients_renewal_leaves_a_mark_outside_the_row_stale(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    add_orders(&*store).await;
    Database::connect(&fixture, kind).await.execute(OLD_RENEWAL).await;
    let stale = store.write("total", Change::set(b"y").under(&fence(0, 10))).await;
    assert_matches!(stale, Ok(Written::Fenced { .. }));
}
