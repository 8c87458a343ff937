//! Parallel breadth-first search. It proceeds level by level, so the first path found is a shortest one.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use super::expand::{Expander, Work};
use super::system::System;

/// States that a thread takes at a time.
const CHUNK: usize = 256;

/// Identifies a visited state by a thread's search tree and an index in that tree.
#[derive(Clone, Copy)]
struct Place {
    tree: u32,
    index: u32,
}

/// The initial state, which is in no tree.
const START: Place = Place { tree: u32::MAX, index: 0 };

/// The states that one thread has discovered, each as its parent and the action that led to it.
type Tree<Y> = Vec<(Place, <Y as System>::Action)>;

type Chunk<Y> = Vec<(Place, <Y as System>::State)>;

/// Returns a shortest path to a target state, if one is found. On one thread, the path is deterministic.
pub(super) fn search<Y: System>(
    work: &Work<'_, Y>,
    threads: usize,
    start: Y::State,
) -> Option<Vec<Y::Action>> {
    let mut trees: Vec<Tree<Y>> = (0..threads).map(|_| Vec::new()).collect();
    let mut level: Vec<Chunk<Y>> = vec![vec![(START, start)]];
    let found = Mutex::new(None);
    let mut depth = 0;
    while !level.is_empty() && !work.is_over() {
        depth += 1;
        // Free each chunk once it is expanded: two whole levels would dominate the memory use.
        let (chunks, found) = (&Mutex::new(level.into_iter()), &found);
        level = std::thread::scope(|scope| {
            let widen = |(tree, id)| scope.spawn(move || widen(work, chunks, (tree, id), depth, found));
            let threads: Vec<_> = trees.iter_mut().zip(0..).map(widen).collect();
            let ends = threads.into_iter().map(|thread| thread.join());
            ends.flat_map(|end| end.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        });
    }
    let mut at = found.into_inner().unwrap_or_else(PoisonError::into_inner)?;
    let mut steps = Vec::new();
    while let Some(tree) = trees.get(at.tree as usize) {
        let (before, action) = &tree[at.index as usize];
        steps.push(action.clone());
        at = *before;
    }
    steps.reverse();
    Some(steps)
}

/// Expands chunks of the current level on one thread, and returns the new states.
fn widen<Y: System>(
    work: &Work<'_, Y>,
    chunks: &Mutex<std::vec::IntoIter<Chunk<Y>>>,
    (tree, id): (&mut Tree<Y>, u32),
    depth: usize,
    found: &Mutex<Option<Place>>,
) -> Vec<Chunk<Y>> {
    let mut expander = Expander::new(work);
    let mut next: Vec<Chunk<Y>> = Vec::new();
    let take = || chunks.lock().unwrap_or_else(PoisonError::into_inner).next();
    while !work.is_over()
        && let Some(chunk) = take()
    {
        let mut chunk = chunk.into_iter();
        while chunk.len() > 0 {
            let slots = work.visited.with_room();
            while !expander.is_block_done()
                && let Some((before, state)) = chunk.next()
            {
                let pass = |action, state| {
                    let index = u32::try_from(tree.len()).expect("a thread meets fewer than 2^32 states");
                    tree.push((before, action));
                    let place = Place { tree: id, index };
                    match next.last_mut().filter(|last| last.len() < CHUNK) {
                        Some(last) => last.push((place, state)),
                        None => {
                            let mut last = Vec::with_capacity(CHUNK);
                            last.push((place, state));
                            next.push(last);
                        }
                    }
                };
                if expander.expand(&slots, &state, pass) {
                    let last = next.last().and_then(|last| last.last()).map(|(place, _)| *place);
                    *found.lock().unwrap_or_else(PoisonError::into_inner) = last;
                    work.over.store(true, Ordering::Relaxed);
                    expander.note(&slots, depth);
                    return next;
                }
            }
            expander.note(&slots, depth);
        }
    }
    next
}
