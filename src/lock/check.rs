//! Arguments of an acquisition, checked before any node is asked.

use std::time::Duration;

use crate::backend::Backend;
use crate::lease::error::ConfigError;
use crate::proto::node::keys::RESERVED;
use crate::proto::node::namespace::LOCK_INFIX;
use crate::proto::redlock::AutoExtend;
use crate::proto::wait::retry::Backoff;
use crate::proto::{Drift, Ttl};

/// The longest resource name, in bytes.
pub const MAX_RESOURCE_BYTES: usize = 1024;

/// The client's settings that a request can override.
#[derive(Clone, Copy, Debug)]
pub(super) struct Defaults {
    pub(super) ttl: Duration,
    pub(super) backoff: Backoff,
    pub(super) max_hold: MaxHold,
    pub(super) extend_interval: Option<Duration>,
}

/// The limit of automatic extension.
#[derive(Clone, Copy, Debug)]
pub(super) enum MaxHold {
    /// None, because a guard's holder would not notice it.
    Default,
    /// The default if the loss of the lock stops the work: an hour, or the TTL if that is longer.
    OfWork,
    Given(Duration),
    Unlimited,
}

/// The longest node timeout.
pub(super) const HOUR: Duration = Duration::from_hours(1);

/// The longest maximum hold.
pub(super) const YEAR: Duration = Duration::from_hours(24 * 365);

/// A thousand years, which still fits a timestamp.
const ENDLESS: Duration = Duration::from_hours(24 * 365 * 1000);

/// Fails unless `given` is between one millisecond and `max`.
pub(super) fn in_range(what: &'static str, given: Duration, max: Duration) -> Result<(), ConfigError> {
    let min = Duration::from_millis(1);
    if given < min || given > max {
        return Err(ConfigError::OutOfRange { what, given, min, max });
    }
    Ok(())
}

impl Defaults {
    /// The maximum hold, or `None` for no limit.
    pub(super) fn hold_limit(&self) -> Option<Duration> {
        match self.max_hold {
            MaxHold::OfWork => Some(self.ttl.max(HOUR)),
            MaxHold::Given(limit) => Some(limit),
            MaxHold::Default | MaxHold::Unlimited => None,
        }
    }

    /// Rejects durations that would cause a busy loop or an endless wait.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        in_range("the initial retry delay", self.backoff.initial, HOUR * 24)?;
        in_range("the maximum retry delay", self.backoff.max, HOUR * 24)?;
        if let MaxHold::Given(given) = self.max_hold {
            in_range("the maximum hold time", given, YEAR)?;
        }
        self.extend_interval.map_or(Ok(()), |given| in_range("the extension interval", given, HOUR * 24))
    }
}

/// A TTL that leaves validity.
pub(super) fn checked_ttl(ttl: Duration, drift: Drift) -> Result<Ttl, ConfigError> {
    let valid = Ttl::from_duration(ttl).ok_or(ConfigError::Ttl(ttl))?;
    let margin = drift.margin(valid);
    if margin >= ttl {
        return Err(ConfigError::NoValidity { ttl, drift: margin, min: drift.min_ttl() });
    }
    Ok(valid)
}

/// Validates the interval of automatic extensions, which must leave time to repeat a failed round.
pub(super) fn checked_extend(
    defaults: &Defaults,
    ttl: Ttl,
    backend: &Backend,
) -> Result<AutoExtend, ConfigError> {
    let validity = ttl.as_duration().saturating_sub(backend.drift().margin(ttl));
    let interval = defaults.extend_interval.unwrap_or_else(|| backend.extend_interval(ttl));
    let max = validity * 2 / 3;
    if interval > max || interval.is_zero() {
        return Err(ConfigError::ExtendTooRare { interval, validity, max });
    }
    Ok(AutoExtend { interval, max_hold: defaults.hold_limit().unwrap_or(ENDLESS) })
}

pub(super) fn checked_lock_name(prefix: &str, lock_name: &str) -> Result<String, ConfigError> {
    if lock_name.is_empty() {
        return Err(ConfigError::EmptyResource);
    }
    if lock_name.len() > MAX_RESOURCE_BYTES {
        return Err(ConfigError::LongResource { bytes: lock_name.len(), max: MAX_RESOURCE_BYTES });
    }
    if prefix.bytes().chain(lock_name.bytes()).take(RESERVED.len()).eq(RESERVED.bytes()) {
        return Err(ConfigError::ReservedResource { key: [prefix, lock_name].concat(), reserved: RESERVED });
    }
    if lock_name.contains(LOCK_INFIX)
        || (!prefix.is_empty() && [prefix, lock_name].concat().contains(LOCK_INFIX))
    {
        return Err(ConfigError::NamespacedResource { key: [prefix, lock_name].concat() });
    }
    Ok(lock_name.to_owned())
}
