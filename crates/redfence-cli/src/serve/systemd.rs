//! Readiness notification for a systemd service of `Type=notify`.

#![cfg_attr(not(unix), allow(dead_code, reason = "there is no service manager to notify"))]

#[cfg(unix)]
use sd_notify::NotifyState;

use super::args::ServeArgs;

pub(super) struct ServiceManager {
    /// An application started this server, so any `NOTIFY_SOCKET` is the application's.
    is_inherited: bool,
}

impl ServiceManager {
    pub(super) fn of(args: &ServeArgs) -> Self {
        #[cfg(unix)]
        if args.shared_server.is_some() {
            return Self { is_inherited: true };
        }
        Self { is_inherited: args.stop_with_stdin }
    }

    pub(super) fn ready(&self) {
        #[cfg(unix)]
        self.notify(NotifyState::Ready);
    }

    pub(super) fn stopping(&self) {
        #[cfg(unix)]
        self.notify(NotifyState::Stopping);
    }

    #[cfg(unix)]
    fn notify(&self, state: NotifyState<'_>) {
        if !self.is_inherited
            && let Err(error) = sd_notify::notify(&[state])
        {
            tracing::warn!(%error, "cannot notify the service manager");
        }
    }
}
