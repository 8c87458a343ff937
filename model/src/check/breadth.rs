//! Parallel breadth-first search. It proceeds level by level, so the first path found is a shortest one.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use super::expand::{Expander, SearchContext};
use super::system::System;

/// States that a thread takes at a time.
const CHUNK_SIZE: usize = 256;

/// Identifies a visited state by a thread's search tree and an index in that tree.
#[derive(Clone, Copy)]
struct StateId {
    tree: u32,
    index: u32,
}

/// The initial state, which is in no tree.
const ROOT: StateId = StateId { tree: u32::MAX, index: 0 };

/// The states that one thread has discovered, each as its parent and the action that led to it.
type SearchTree<Y> = Vec<(StateId, <Y as System>::Action)>;

type Chunk<Y> = Vec<(StateId, <Y as System>::State)>;

/// Returns a shortest path to a target state, if one is found. On one thread, the path is deterministic.
pub(super) fn search<Y: System>(
    context: &SearchContext<'_, Y>,
    threads: usize,
    start: Y::State,
) -> Option<Vec<Y::Action>> {
    let mut trees: Vec<SearchTree<Y>> = (0..threads).map(|_| Vec::new()).collect();
    let mut level: Vec<Chunk<Y>> = vec![vec![(ROOT, start)]];
    let found = Mutex::new(None);
    let mut depth = 0;
    while !level.is_empty() && !context.is_over() {
        depth += 1;
        // Free each chunk once it is expanded: two whole levels would dominate the memory use.
        let (chunks, found) = (&Mutex::new(level.into_iter()), &found);
        level = std::thread::scope(|scope| {
            let expand_level =
                |(tree, id)| scope.spawn(move || expand_level(context, chunks, (tree, id), depth, found));
            let threads: Vec<_> = trees.iter_mut().zip(0..).map(expand_level).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results
                .flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        });
    }
    let mut current = found.into_inner().unwrap_or_else(PoisonError::into_inner)?;
    let mut steps = Vec::new();
    while let Some(tree) = trees.get(current.tree as usize) {
        let (parent, action) = &tree[current.index as usize];
        steps.push(action.clone());
        current = *parent;
    }
    steps.reverse();
    Some(steps)
}

/// Expands chunks of the current level on one thread, and returns the new states.
fn expand_level<Y: System>(
    context: &SearchContext<'_, Y>,
    chunks: &Mutex<std::vec::IntoIter<Chunk<Y>>>,
    (tree, id): (&mut SearchTree<Y>, u32),
    depth: usize,
    found: &Mutex<Option<StateId>>,
) -> Vec<Chunk<Y>> {
    let mut expander = Expander::new(context);
    let mut next: Vec<Chunk<Y>> = Vec::new();
    let take = || chunks.lock().unwrap_or_else(PoisonError::into_inner).next();
    while !context.is_over()
        && let Some(chunk) = take()
    {
        let mut chunk = chunk.into_iter();
        while chunk.len() > 0 {
            let slots = context.visited.lock_for_inserts();
            while !expander.is_block_done()
                && let Some((parent, state)) = chunk.next()
            {
                let emit = |action, state| {
                    let index = u32::try_from(tree.len()).expect("a thread meets fewer than 2^32 states");
                    tree.push((parent, action));
                    let state_id = StateId { tree: id, index };
                    match next.last_mut().filter(|last| last.len() < CHUNK_SIZE) {
                        Some(last) => last.push((state_id, state)),
                        None => {
                            let mut last = Vec::with_capacity(CHUNK_SIZE);
                            last.push((state_id, state));
                            next.push(last);
                        }
                    }
                };
                if expander.expand(&slots, &state, emit) {
                    let last = next.last().and_then(|last| last.last()).map(|(state_id, _)| *state_id);
                    *found.lock().unwrap_or_else(PoisonError::into_inner) = last;
                    context.over.store(true, Ordering::Relaxed);
                    expander.publish_counts(&slots, depth);
                    return next;
                }
            }
            expander.publish_counts(&slots, depth);
        }
    }
    next
}
