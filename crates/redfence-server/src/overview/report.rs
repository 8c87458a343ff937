//! The document that the page and `redfence overview` show.

use serde::Serialize;
use utoipa::ToSchema;

/// Who does what. It is not a snapshot. A section is empty if the caller may not see it, or if `errors` names it.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct Overview {
    /// The lock service as a whole, each of its nodes, and the store.
    pub health: Vec<Health>,
    /// The locks that are held, or whose state is unknown.
    pub locks: Vec<HeldLock>,
    /// Whether locks of classic mode may be omitted, because the nodes have too many keys for a short scan.
    pub may_omit_classic_locks: bool,
    /// The leaders of elections on Redis. On other back ends they are among `locks`.
    pub leaders: Vec<HeldLock>,
    /// The task queues.
    pub queues: Vec<QueueState>,
    /// The budgets.
    pub budgets: Vec<BudgetState>,
    /// The keys for which other updates wait.
    pub held_keys: Vec<HeldKey>,
    /// The size of `held_keys` before the limit was applied.
    pub matching_held_keys: usize,
    /// The sizes of the sections before the limit was applied.
    pub totals: SectionSizes,
    /// Why sections are missing or incomplete.
    pub errors: Vec<String>,
}

/// How many items match the filter.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct SectionSizes {
    /// The number of locks.
    pub locks: usize,
    /// The number of leaders.
    pub leaders: usize,
    /// The number of queues.
    pub queues: usize,
    /// The number of budgets.
    pub budgets: usize,
}

/// The state of one component.
#[derive(Debug, Serialize, ToSchema)]
pub struct Health {
    /// `locks`, `store`, or `node ADDRESS`.
    pub name: String,
    /// What is wrong, if anything.
    pub problem: Option<String>,
}

/// A lock or a leader's term.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct HeldLock {
    /// The name of the lock or the election.
    pub name: String,
    /// `held`, `unknown` or `not a lock`; or `shared` for a semaphore or a read-write lock whose waiters are kept out by
    /// permits or readers, which have their own entries.
    pub state: String,
    /// The holder's name. A label that is only a name appears here and as the purpose.
    pub agent: Option<String>,
    /// The rest of the label, or a leader's value.
    pub purpose: Option<String>,
    /// Milliseconds until it expires, unless it is extended.
    pub ms_left: Option<u64>,
    /// Milliseconds since it was acquired, by the wall clocks of its holder and this server. It needs a label.
    pub held_ms: Option<u64>,
    /// The labels of the waiters: first those in the wait list of Redis nodes, and then the other clients of servers.
    pub waiters: Vec<String>,
}

/// A key that an update holds.
#[derive(Debug, Serialize, ToSchema)]
pub struct HeldKey {
    /// The name of the value.
    pub key: String,
    /// `priority`, or a lock holder's `reservation`.
    pub by: String,
    /// Milliseconds until a priority expires, unless it is renewed.
    pub ms_left: Option<u64>,
}

/// A task queue.
#[derive(Debug, Serialize, ToSchema)]
pub struct QueueState {
    /// The name of the queue.
    pub name: String,
    /// The number of tasks that are waiting or claimed.
    pub open: usize,
    /// The number of tasks that have used up their attempts.
    pub dead: usize,
    /// The number of claimed tasks, which are among the open ones.
    pub claimed: usize,
    /// The number of completed tasks that were not purged.
    pub completed: usize,
    /// How many claimed tasks match the filter.
    pub matching_claims: usize,
    /// The claimed tasks that match the filter, up to the limit.
    pub claims: Vec<TaskState>,
    /// The oldest dead tasks.
    pub dead_tasks: Vec<TaskState>,
    /// Waiting and delayed tasks, up to the limit. Those that have just failed come first.
    pub waiting_tasks: Vec<TaskState>,
}

/// A task that is not completed.
#[derive(Debug, Serialize, ToSchema)]
pub struct TaskState {
    /// The name of the task.
    pub task: String,
    /// `waiting`, `delayed`, `claimed` or `dead`.
    pub state: String,
    /// Milliseconds since it entered this state, if that is known.
    pub age_ms: Option<u64>,
    /// How often it was claimed.
    pub attempts: u32,
    /// The holder of its claim.
    pub agent: Option<String>,
    /// Why its latest failed attempt failed, if that is known.
    pub error: Option<String>,
    /// Milliseconds until the claim expires, unless it is extended.
    pub ms_left: Option<u64>,
}

/// A budget.
#[derive(Debug, Serialize, ToSchema)]
pub struct BudgetState {
    /// The name of the budget.
    pub name: String,
    /// The spending limit.
    pub limit: u64,
    /// The sum of all settlements.
    pub spent: u64,
    /// The sum of the open reservations.
    pub reserved: u64,
    /// The amount that can still be reserved.
    pub available: u64,
}
