//! Guarded writes beside rivals, in virtual time. A closure stands for the check of the locks.

#![expect(clippy::disallowed_methods, reason = "Tokio's clock is paused")]

use std::assert_matches;
use std::cell::Cell;

use futures_util::future::join_all;
use redfence::memory::{Put, new_operation};
use tokio::time::{Instant, sleep};

use super::*;
use crate::service::Service;
use crate::service::client::Client;
use crate::service::content::{Condition, Content};
use crate::service::test_service::test_service;

const KEY: &str = "k";
const ROUND_TRIP: Duration = Duration::from_millis(10);

#[derive(Debug)]
struct Lost;

fn request<'a>(service: &'a Service, name: u128) -> Write<'a, OneValue<'a>> {
    let writer = service.writer(&Client::anonymous(), KEY).unwrap();
    let content = Content { value: Some(b"own"), ..Content::default() };
    writer.write(&name.to_be_bytes(), b"", Condition::Always, content).unwrap()
}

/// `check` receives the number of earlier checks, and its answer takes a round trip. Also returns their number.
async fn guarded<'a>(
    write: &Write<'a, OneValue<'a>>,
    check: impl AsyncFn(u32) -> Result<(), Lost>,
) -> (GuardedOutcome<'a, Lost>, u32) {
    let checks = Cell::new(0);
    let check_locks = || async {
        let answer = check(checks.replace(checks.get() + 1)).await;
        sleep(ROUND_TRIP).await;
        answer
    };
    let author = Author { client: &Client::anonymous(), agent: "" };
    let outcome = write.commit_guarded(author, None, check_locks).await.unwrap();
    (outcome, checks.get())
}

async fn write_plainly(service: &Service) {
    let author = Author { client: &Client::anonymous(), agent: "" };
    let outcome = request(service, new_operation().0).commit_in_turn(author, None).await.unwrap();
    assert_matches!(outcome, Some(WriteOutcome::Applied { .. }));
}

async fn write_through_another_server(service: &Service) {
    service.memory.store().commit(&[Put::set(KEY, b"rival")], new_operation()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_locks_are_checked_again_after_a_rivals_write() {
    for is_lost in [false, true] {
        let service = test_service();
        let write = request(&service, 1);
        let (outcome, checks) = guarded(&write, async |earlier| {
            if earlier == 0 {
                write_through_another_server(&service).await;
            } else if is_lost {
                return Err(Lost);
            }
            Ok(())
        })
        .await;
        assert_eq!(checks, 2);
        if is_lost {
            assert_matches!(outcome, GuardedOutcome::Unconfirmed(Lost));
            assert_eq!(write.current_version(KEY).await.unwrap(), 1);
        } else {
            assert_matches!(outcome, GuardedOutcome::Answered(WriteOutcome::Applied { version: 2 }));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_has_passed_its_check_is_refused_like_the_one_that_has_not() {
    let service = test_service();
    let write = request(&service, 1);
    let (outcome, _) = guarded(&write, async |earlier| {
        if earlier > 0 {
            return Err(Lost);
        }
        assert_matches!(request(&service, 1).cancel().await, Ok(None));
        Ok(())
    })
    .await;
    assert_matches!(outcome, GuardedOutcome::Unconfirmed(Lost));
    assert_eq!(write.current_version(KEY).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_writers_of_one_server_do_not_starve_a_guarded_write() {
    let service = test_service();
    let plain_writer = async {
        loop {
            write_plainly(&service).await;
            sleep(ROUND_TRIP / 10).await;
        }
    };
    let writes: Vec<_> = (0..20).map(|name| request(&service, name)).collect();
    let outcomes = tokio::select! {
        outcomes = join_all(writes.iter().map(|write| guarded(write, async |_| Ok(())))) => outcomes,
        () = plain_writer => unreachable!("it never ends"),
    };
    for outcome in outcomes {
        assert_matches!(outcome, (GuardedOutcome::Answered(WriteOutcome::Applied { .. }), 1));
    }
}

#[tokio::test(start_paused = true)]
async fn beside_other_servers_the_request_ends_without_a_refusal() {
    let service = test_service();
    let write = request(&service, 1);
    let begun = Instant::now();
    let overtaken = guarded(&write, async |_| {
        write_through_another_server(&service).await;
        Ok(())
    });
    let plain = async {
        write_plainly(&service).await;
        begun.elapsed()
    };
    let ((outcome, _), delay) = tokio::join!(biased; overtaken, plain);
    assert_matches!(outcome, GuardedOutcome::Overtaken);
    assert_eq!((begun.elapsed(), delay), (TIMEOUT, Duration::from_millis(250)));
    let (resent, _) = guarded(&write, async |_| Ok(())).await;
    assert_matches!(resent, GuardedOutcome::Answered(WriteOutcome::Applied { .. }));
}
