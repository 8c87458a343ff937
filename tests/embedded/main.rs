//! The suites that run on embedded nodes and need no installed server.

mod api;
mod metrics;
mod node;
mod updates;
