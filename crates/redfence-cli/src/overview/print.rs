//! The overview as tables.

use redfence_server::overview::{HeldLock, Overview, QueueState};

use crate::output;

pub(super) fn overview(overview: &Overview) {
    let Overview { health, locks, leaders, queues, budgets, totals, errors, .. } = overview;
    for part in health {
        output::line(output::escaped(&format!("{}: {}", part.name, part.problem.as_deref().unwrap_or("ok"))));
    }
    let row = |lock: &HeldLock| {
        let left = if lock.state == "held" { seconds(lock.ms_left) } else { lock.state.clone() };
        let purpose = if lock.purpose == lock.agent { None } else { lock.purpose.clone() };
        [
            lock.name.clone(),
            text(&lock.agent),
            text(&purpose),
            seconds(lock.held_ms),
            left,
            lock.waiters.join(", "),
        ]
    };
    table(["lock", "agent", "purpose", "held", "left", "waiters"], locks.iter().map(row), totals.locks);
    if overview.may_omit_classic_locks {
        output::line("\nlocks of classic mode may be omitted; redfence list shows them all");
    }
    let terms = leaders
        .iter()
        .map(row)
        .map(|[name, _, value, held, left, waiters]| [name, value, held, left, waiters]);
    table(["election", "leader", "held", "left", "candidates"], terms, totals.leaders);
    let rows = queues.iter().map(|queue| {
        let [open, claimed, completed, dead] =
            [queue.open, queue.claimed, queue.completed, queue.dead].map(|count| count.to_string());
        [queue.name.clone(), open, claimed, completed, dead]
    });
    table(["queue", "open", "claimed", "completed", "dead"], rows, totals.queues);
    tasks(queues);
    let rows = budgets.iter().map(|budget| {
        let [limit, spent, reserved, available] =
            [budget.limit, budget.spent, budget.reserved, budget.available].map(|amount| amount.to_string());
        [budget.name.clone(), limit, spent, reserved, available]
    });
    table(["budget", "limit", "spent", "reserved", "available"], rows, totals.budgets);
    let rows =
        overview.held_keys.iter().map(|held| [held.key.clone(), held.by.clone(), seconds(held.ms_left)]);
    table(["key", "held by", "left"], rows, overview.matching_held_keys);
    if errors.is_empty()
        && overview.matching_held_keys + totals.locks + totals.leaders + totals.queues + totals.budgets == 0
    {
        output::line("\nno locks, leaders, queues or budgets");
    }
}

fn tasks(queues: &[QueueState]) {
    let mut rows = Vec::new();
    let mut total = 0;
    for queue in queues {
        for task in queue.claims.iter().chain(&queue.waiting_tasks).chain(&queue.dead_tasks) {
            rows.push([
                task.task.clone(),
                queue.name.clone(),
                task.state.clone(),
                seconds(task.age_ms),
                text(&task.agent),
                task.attempts.to_string(),
                seconds(task.ms_left),
                text(&task.error),
            ]);
        }
        // A filter that selects only claims of a queue leaves out its other tasks.
        let dead = if queue.dead_tasks.is_empty() { 0 } else { queue.dead };
        let waiting =
            if queue.waiting_tasks.is_empty() { 0 } else { queue.open.saturating_sub(queue.claimed) };
        total += queue.matching_claims + waiting + dead;
    }
    table(
        ["task", "queue", "state", "age", "agent", "attempts", "left", "last error"],
        rows.into_iter(),
        total,
    );
}

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>, total: usize) {
    let mut table = output::table(&header);
    table.add_rows(rows.map(|row| row.map(|cell| output::escaped(&cell))));
    if total > 0 {
        output::line(format_args!("\n{table}"));
    }
    if let more @ 1.. = total.saturating_sub(table.row_count()) {
        output::line(format_args!("and {more} more; use --filter or --limit"));
    }
}

fn text(text: &Option<String>) -> String {
    text.as_deref().unwrap_or("-").to_owned()
}

fn seconds(ms: Option<u64>) -> String {
    text(&ms.map(|ms| format!("{} s", ms.div_ceil(1000))))
}
