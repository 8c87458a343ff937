//! How one write waits for the priorities of its keys, and ends its own.

use redfence::memory::{KeyedWrite, Priority, Put, Store, StoreError};

/// The priorities that a write checks within its commit.
pub(super) struct Priorities(Vec<Checked>);

struct Checked {
    /// The index of the value.
    value: usize,
    priority: Priority,
    /// The priority's version, once it is known to be the write's own.
    own_version: Option<u64>,
}

impl Priorities {
    /// Those of the values that are selected.
    pub(super) fn of(store: &dyn Store, values: &[Put<'_>], is_selected: impl Fn(&Put<'_>) -> bool) -> Self {
        let checked = |(value, put): (usize, &Put<'_>)| {
            Some(Checked { value, priority: Priority::of(store, put.key)?, own_version: None })
        };
        Self(values.iter().enumerate().filter(|(_, put)| is_selected(put)).filter_map(checked).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn puts(&self) -> impl Iterator<Item = Put<'_>> {
        self.0.iter().map(|Checked { priority, own_version, .. }| {
            own_version.map_or_else(|| priority.check(), |version| priority.end(version))
        })
    }

    /// Handles the refusal of one of [`puts`](Self::puts). Returns the index of the value that must wait, or `None`
    /// if the commit can be repeated at once.
    pub(super) async fn refused(
        &mut self,
        store: &dyn Store,
        index: usize,
        refusal: &KeyedWrite,
        turn: Option<&[u8]>,
    ) -> Result<Option<usize>, StoreError> {
        let refused = &mut self.0[index];
        refused.own_version = None;
        match refusal {
            KeyedWrite::Conflict { version: 0, .. } => {}
            KeyedWrite::Conflict { version, value: Some(name) } if Some(name.as_slice()) == turn => {
                refused.own_version = Some(*version);
            }
            _ => return Ok(Some(refused.value)),
        }
        // An update's priorities begin and end together, and a commit reveals only one of them.
        for (other, checked) in self.0.iter_mut().enumerate() {
            if other != index {
                let holder = checked.priority.holder(store).await?;
                let own = holder.filter(|holder| Some(holder.value.as_slice()) == turn);
                checked.own_version = own.map(|own| own.version);
            }
        }
        Ok(None)
    }

    /// Makes the write go ahead of other updates.
    pub(super) fn overtake(&mut self) {
        self.0.clear();
    }

    /// Whether an applied commit has left this value without a priority.
    pub(super) fn covers(&self, value: usize) -> bool {
        self.0.binary_search_by_key(&value, |checked| checked.value).is_ok()
    }
}
