//! The attributes that `redfence-testing` re-exports. This crate is not published.

mod live;
mod store_wrapper;

use proc_macro::TokenStream;
use syn::{Error, ItemFn, ItemImpl, parse_macro_input};

/// Registers a function as a test of a program that calls `run_live`.
///
/// By default the test is named by its path, needs Redis, and has five minutes. An async test gets a
/// current-thread runtime. `#[ignore = "long"]` below this attribute moves the test to the release tier.
///
/// | Option | Meaning |
/// |---|---|
/// | `multi_thread` | A runtime with two worker threads |
/// | `needs = require_postgres` | The prerequisite, instead of Redis |
/// | `where_possible = require_procfs` | A further prerequisite, which `REDFENCE_REQUIRE_LIVE` does not enforce |
/// | `within = DEADLINE * 15` | The time limit |
/// | `name = "fenced::a_random_mix"` | The whole name, instead of the path |
/// | `on = [Etcd, Postgres]` | One test for each `Variant`, which the function takes as its argument |
/// | `long_on = [ZooKeeper]` | Likewise in the release tier, for the variants that `on` does not list |
///
/// `#[live(table)]` registers a function that returns a `Vec<Live>`, for tests that are rows of data.
#[proc_macro_attribute]
pub fn live(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut options = live::Options::default();
    let parser = syn::meta::parser(|option| options.parse(&option));
    parse_macro_input!(arguments with parser);
    let function = parse_macro_input!(item as ItemFn);
    live::register(options, function).unwrap_or_else(Error::into_compile_error).into()
}

/// Completes a test's implementation of the memory trait `Store`. It stands above `#[async_trait]`.
///
/// Each required method that the block lacks calls the store `inner = self.store`. With
/// `hook = self.request`, it passes that call's future to the hook. Optional methods keep the trait's defaults.
///
/// A wrapper type could neither omit optional methods for each test, nor serve the library's unit tests,
/// which have their own instance of the trait.
#[proc_macro_attribute]
pub fn store_wrapper(arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut options = store_wrapper::Options::default();
    let parser = syn::meta::parser(|option| options.parse(&option));
    parse_macro_input!(arguments with parser);
    let block = parse_macro_input!(item as ItemImpl);
    store_wrapper::complete(options, block).unwrap_or_else(Error::into_compile_error).into()
}
