//! Clients that record the reported outcome of each call. Two use the library, the others HTTP.

use std::convert::Infallible;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use redfence::memory::recipes::{Budget, BudgetError, Claim, Reservation, TaskError, TaskQueue};
use redfence::memory::{SharedMemory, Strategy, UpdateError};
use serde_json::json;

use super::super::daemon::Response;
use super::{CLIENTS, Call, Deployment, Outcome, Progress};

/// No claim expires during a run.
const CLAIM_DURATION: Duration = Duration::from_secs(3600);

pub(super) struct Client<'a> {
    pub(super) id: u64,
    pub(super) rng: fastrand::Rng,
    pub(super) deployment: &'a Deployment,
    pub(super) progress: &'a Progress,
    pub(super) history: Vec<(Call, Outcome)>,
}

impl Client<'_> {
    pub(super) fn run(mut self) -> Vec<(Call, Outcome)> {
        for round in 1.. {
            let number = round * CLIENTS + self.id;
            self.call(Call::Append(number));
            if let Outcome::Applied(id) = self.call(Call::Reserve(number))
                && self.rng.bool()
            {
                self.call(Call::Settle(number, id));
            }
            self.call(Call::Add(number));
            if let Outcome::Applied(task) = self.call(Call::Claim)
                && self.rng.bool()
            {
                self.call(Call::Complete(task));
            }
            if self.progress.stop.load(Relaxed) {
                break;
            }
        }
        self.history
    }

    fn call(&mut self, call: Call) -> Outcome {
        let outcome = match self.id {
            0 | 1 => {
                self.deployment.runtime.block_on(in_process(&self.deployment.memory, &call)).unwrap_or_else(
                    |error| {
                        self.failed();
                        if matches!(*error, UpdateError::Unknown { .. }) {
                            Outcome::Unknown
                        } else {
                            Outcome::NotApplied
                        }
                    },
                )
            }
            _ => self.over_http(&call).unwrap_or_else(|outcome| outcome),
        };
        if matches!(outcome, Outcome::Applied(_)) {
            self.progress.applied.fetch_add(1, Relaxed);
        }
        self.history.push((call, outcome.clone()));
        outcome
    }

    fn over_http(&mut self, call: &Call) -> Result<Outcome, Outcome> {
        let (path, body) = match call {
            Call::Append(number) => return self.append(*number),
            Call::Reserve(amount) => ("budgets/b/reserve", json!({ "amount": amount })),
            Call::Settle(amount, id) => (
                "budgets/b/settle",
                json!({ "reservation": { "id": id, "amount": amount }, "spent": amount }),
            ),
            Call::Add(number) => ("tasks/q", json!({ "task": number.to_string(), "payload": "work" })),
            Call::Claim => {
                ("tasks/q/claim", json!({ "holder": "w", "claim_ms": CLAIM_DURATION.as_millis() }))
            }
            Call::Complete(task) => ("tasks/q/complete", json!({ "task": task, "number": 1 })),
        };
        let response =
            self.mutate("POST", path, ("content-type", "application/json"), body.to_string().as_bytes())?;
        let field = |name| response.json()[name].as_str().expect("a string").to_owned();
        Ok(match (call, response.status) {
            (Call::Reserve(_), 200) => Outcome::Applied(field("id")),
            (Call::Claim, 200) => Outcome::Applied(field("task")),
            (Call::Claim, 204) => Outcome::NotApplied,
            (Call::Add(_), 200) if response.json()["added"] == true => Outcome::Applied(String::new()),
            (Call::Settle(..), 200) | (Call::Complete(_), 204) => Outcome::Applied(String::new()),
            _ => panic!("{call:?} was refused: {}", response.json()),
        })
    }

    fn append(&mut self, number: u64) -> Result<Outcome, Outcome> {
        let read = self.deployment.server(self.rng.usize(..2)).try_call("GET", "/v1/memory/log", &[], &[]);
        let (log, version) = match read {
            Ok(Response { status: 200, bytes, version: Some(version), .. }) => (bytes, version),
            _ => (Vec::new(), 0),
        };
        let response = self.mutate(
            "PUT",
            "memory/log",
            ("if-match", &format!("\"{version}\"")),
            &appended(log, number),
        )?;
        Ok(match response.status {
            200 => Outcome::Applied(String::new()),
            412 => Outcome::NotApplied,
            _ => panic!("the write was refused: {}", response.json()),
        })
    }

    /// Sends a request to random servers. It may give up after a failure, and may repeat a success.
    fn mutate(
        &mut self,
        method: &str,
        path: &str,
        header: (&str, &str),
        body: &[u8],
    ) -> Result<Response, Outcome> {
        let (path, key) = (format!("/v1/{path}"), format!("{}.{}", self.id, self.history.len()));
        let mut known: Result<Response, _> = Err(Outcome::NotApplied);
        loop {
            let server = self.deployment.server(self.rng.usize(..2));
            match server.try_call(method, &path, &[header, ("idempotency-key", &key)], body) {
                Ok(response) if response.status < 500 => {
                    if let Ok(first) = &known {
                        // The body of a conflict contains the current value, so it may differ.
                        let same = first.status == response.status
                            && (first.bytes == response.bytes || first.status == 412);
                        assert!(same, "{path}: {first:?}, then {response:?}");
                    }
                    known = Ok(response);
                }
                failure => {
                    self.failed();
                    if !failure.is_ok_and(|response| response.json()["code"] != "unknown") {
                        known = known.or(Err(Outcome::Unknown));
                    }
                }
            }
            if self.rng.f64() > if known.is_ok() { 0.25 } else { 0.6 } {
                return known;
            }
        }
    }

    fn failed(&self) {
        self.progress.failed.fetch_add(1, Relaxed);
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Calls the library without an idempotency key.
async fn in_process(memory: &SharedMemory, call: &Call) -> Result<Outcome, Box<UpdateError>> {
    let (budget, queue) = (Budget::new(memory.clone(), "b"), TaskQueue::new(memory.clone(), "q"));
    let of_budget = |error| match error {
        BudgetError::Memory(error) => error,
        error => panic!("{call:?} was refused: {error}"),
    };
    let of_queue = |error| match error {
        TaskError::Memory(error) => error,
        error => panic!("{call:?} was refused: {error}"),
    };
    let mut name = String::new();
    match call.clone() {
        Call::Append(number) => {
            let work = |log: Option<_>| async move {
                Ok::<_, Infallible>(appended(log.unwrap_or_default(), number))
            };
            memory.update("log", Strategy::Optimistic, work).await?;
        }
        Call::Reserve(amount) => name = budget.reserve(amount).await.map_err(of_budget)?.id().to_owned(),
        Call::Settle(amount, id) => {
            budget.settle(&Reservation::known(id, amount), amount).await.map_err(of_budget)?
        }
        Call::Add(number) => assert!(queue.add(&number.to_string(), b"work").await.map_err(of_queue)?),
        Call::Claim => match queue.claim("w", CLAIM_DURATION).await.map_err(of_queue)? {
            Some(claim) => name = claim.task,
            None => return Ok(Outcome::NotApplied),
        },
        Call::Complete(task) => {
            queue.complete(&Claim { task, payload: Vec::new(), number: 1 }).await.map_err(of_queue)?
        }
    }
    Ok(Outcome::Applied(name))
}

fn appended(mut log: Vec<u8>, number: u64) -> Vec<u8> {
    log.extend(format!("{number}\n").bytes());
    log
}
