//! Data and programs from earlier releases keep working. `fixtures/README.md` describes the data.

mod conversion;
mod fixture;
mod functions;
mod nodes;
mod old_client;
mod schema_2;
mod since_0_5_0;
mod since_0_6_0;
mod since_0_7_0;
mod stores;

use fixture::Fixture;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
