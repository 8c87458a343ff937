//! One MCP session, and the dispatch of its tool calls.

use std::borrow::Cow;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use rmcp::handler::server::router::tool::ToolRouter;
use rmcp::handler::server::tool::ToolCallContext;
use rmcp::model::{
    CallToolRequestParams, CallToolResponse, CallToolResult, Implementation, ProtocolVersion,
    ServerCapabilities, ServerConfig,
};
use rmcp::service::RequestContext;
use rmcp::{ErrorData, RoleServer, ServerHandler, tool_handler};
use serde_json::Value;
use tokio::sync::OwnedSemaphorePermit;

use super::caller::{Caller, RecentCalls};
use super::claims::HeldClaims;
use super::held::HeldLocks;
use super::hold::HoldDeadline;
use super::holdings::Holdings;
use super::lock_ids::BorrowedLock;
use super::project::Project;
use super::result::{Refusal, tool_result};
use super::retention::ResultBudget;
use super::settings::{Terms, Tools};
use super::{arguments, call_size, paths};
use crate::service::Service;
use crate::service::client::Client;

/// How long extensions can keep a lock over stdio, unless a single hold (`Terms::max_hold`) is longer.
const TOTAL_HOLD: Duration = Duration::from_hours(24);

/// The instructions that the client receives when it initializes the session.
const INSTRUCTIONS: &str = "Locks and shared memory for several agents. To add to a shared value or replace a passage, call memory_edit. \
    To replace the whole value, call memory_read and then memory_update with expected_version; no lock is needed. Acquire a lock only for work \
    that is long-running or has external side effects, and release it as soon as the work is done. Never work on \
    a resource whose lock you failed to acquire. Other agents may share this connection, and locks_held can list \
    their locks: you hold only a lock whose lock_id your own lock_acquire returned.";

pub(super) type FirstCallListener = Arc<dyn Fn(&RequestContext<RoleServer>, &Arc<Holdings>) + Send + Sync>;

/// The state of one session. Each call runs on a clone, which shares that state.
#[derive(Clone)]
pub(crate) struct Session {
    pub(super) service: Arc<Service>,
    pub(super) client: Client,
    pub(super) terms: Terms,
    pub(super) id: u128,
    /// The sender of the call that this clone serves.
    pub(super) caller: Caller,
    /// How long extensions can keep a lock or a claim.
    pub(super) total_hold: Duration,
    /// If set, lock names are paths relative to this directory.
    pub(super) project: Option<Arc<Project>>,
    pub(super) lock_refusal: Option<&'static str>,
    pub(super) holdings: Arc<Holdings>,
    /// The lock of that call's `lock_id`, if another session has acquired it.
    pub(super) borrowed: Option<Arc<BorrowedLock>>,
    /// Learns of the session's first call, if that must be known for its end.
    on_first_call: Option<FirstCallListener>,
    recent_calls: Arc<RecentCalls>,
    tools: ToolRouter<Self>,
    max_version: ProtocolVersion,
    pub(super) is_over_http: bool,
    retention: Option<ResultBudget>,
    /// Counts this session against `--max-sessions`.
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl Session {
    pub(super) fn new(service: Arc<Service>, client: Client, terms: Terms, optional_tools: &[Tools]) -> Self {
        let mut session = Self {
            service,
            client,
            terms,
            id: redfence::memory::new_operation().0,
            caller: Caller::default(),
            total_hold: TOTAL_HOLD.max(terms.max_hold),
            project: None,
            lock_refusal: None,
            holdings: Arc::default(),
            borrowed: None,
            on_first_call: None,
            recent_calls: Arc::default(),
            tools: ToolRouter::new(),
            max_version: ProtocolVersion::LATEST,
            is_over_http: false,
            retention: None,
            _permit: None,
        };
        session.add_tools(Self::lock_tools() + Self::memory_tools() + Self::edit_tools());
        for kind in optional_tools {
            match kind {
                Tools::Tasks => session.add_tools(Self::queue_tools() + Self::task_tools()),
                Tools::Budget => session.add_tools(Self::budget_tools()),
                // They need a project.
                Tools::Files => {}
            }
        }
        session
    }

    pub(super) fn add_tools(&mut self, mut tools: ToolRouter<Self>) {
        tools.map.values_mut().for_each(|route| Caller::add_agent_argument(&mut route.attr));
        self.tools.merge(tools);
    }

    /// Adapts the session to HTTP. It offers an older MCP version there, because the newest has no sessions,
    /// and a session renews its locks.
    #[cfg(feature = "serve")]
    pub(super) fn over_http(
        self,
        permit: OwnedSemaphorePermit,
        retention: ResultBudget,
        total_hold: Duration,
        on_first_call: FirstCallListener,
    ) -> Self {
        Self {
            on_first_call: Some(on_first_call),
            total_hold,
            max_version: ProtocolVersion::LATEST_WITH_INITIALIZE,
            is_over_http: true,
            retention: Some(retention),
            _permit: Some(Arc::new(permit)),
            ..self
        }
    }

    pub(super) fn held(&self) -> MutexGuard<'_, HeldLocks> {
        self.holdings.locks()
    }

    pub(super) fn claims(&self) -> MutexGuard<'_, HeldClaims> {
        self.holdings.claims()
    }

    pub(super) fn new_hold(&self) -> Arc<HoldDeadline> {
        HoldDeadline::begin(Arc::clone(&self.service.clock), self.terms.max_hold, self.total_hold)
    }

    /// Answers the model, and reminds it of its locks and of lost claims.
    pub(super) fn respond(&self, result: Result<Value, Refusal>) -> CallToolResult {
        self.respond_admitted(self.admit(result))
    }

    /// Over HTTP, replaces a result for which there is no room with a refusal.
    pub(super) fn admit(&self, result: Result<Value, Refusal>) -> Result<Value, Refusal> {
        match &self.retention {
            Some(retention) => retention.admit(result),
            None => result,
        }
    }

    pub(super) fn respond_admitted(&self, result: Result<Value, Refusal>) -> CallToolResult {
        let mut caller = self.caller.clone();
        if let Some(granted) = result.as_ref().ok().and_then(|result| result["lock_id"].as_str()) {
            caller.lock_id = Some(granted.to_owned());
        }
        let mut locks = self.held().list(&caller);
        locks.extend(self.borrowed.as_ref().and_then(|borrowed| borrowed.listed()));
        let lost_claims = self.claims().take_losses(&caller.agent);
        tool_result(result, locks, lost_claims)
    }
}

pub(super) fn not_held() -> Refusal {
    let hint = "You do not hold this lock: it was released or lost. Somebody else may work there now. Stop this work; if \
                it is still needed, acquire the lock again and reread everything.";
    Refusal::new("lock_lost", hint)
}

#[tool_handler(router = self.tools)]
impl ServerHandler for Session {
    fn get_info(&self) -> ServerConfig {
        let capabilities = ServerCapabilities::builder().enable_tools().build();
        ServerConfig::new(capabilities)
            .with_server_info(Implementation::new("redfence", env!("CARGO_PKG_VERSION")))
            .with_instructions(INSTRUCTIONS)
    }

    async fn call_tool(
        &self,
        mut request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        if self.holdings.count_call()
            && let Some(listener) = &self.on_first_call
        {
            listener(&context, &self.holdings);
        }
        let mut session = match Caller::take(&mut request) {
            Ok(caller) => Self { caller, ..self.clone() },
            Err(refusal) => return Ok(self.respond(Err(refusal)).into()),
        };
        if !self.is_over_http
            && let Some(given) = &request.arguments
            && let Err(refusal) = call_size::check(given)
        {
            return Ok(session.respond(Err(refusal)).into());
        }
        if let (Some(project), Some(given)) = (&self.project, &mut request.arguments)
            && let Some(Value::String(name)) = given.get_mut("resource")
        {
            *name = paths::lock_name(&project.directory, name);
        }
        let mut mismatch = None;
        if let (Some(route), Some(given)) = (self.tools.map.get(&*request.name), &mut request.arguments) {
            arguments::remove_empty(&route.attr, given);
            arguments::convert_whole_floats(&route.attr, given);
            if let Err(refusal) = arguments::check_unknown(&route.attr, given) {
                return Ok(session.respond(Err(refusal)).into());
            }
            mismatch = arguments::mismatch(&route.attr, given);
        }
        if let Some(reason) = self.lock_refusal
            && request.name.starts_with("lock_")
        {
            let hint = format!("Locks are not available. Tell your operator: {reason}.");
            return Ok(session.respond(Err(Refusal::new("rejected", hint))).into());
        }
        if let Err(refusal) = session.borrow_lock().await {
            return Ok(session.respond(Err(refusal)).into());
        }
        let digest = RecentCalls::digest(&session.caller, &request);
        let uses_store = !request.name.starts_with("lock_");
        let call = async move {
            let response = session.tools.call(ToolCallContext::new(&session, request, context)).await?;
            Ok::<CallToolResponse, ErrorData>(match (response, mismatch) {
                // A result without structured content comes from rmcp's argument parser.
                (CallToolResponse::Complete(result), Some(refusal))
                    if result.structured_content.is_none() =>
                {
                    session.respond(Err(refusal)).into()
                }
                (response, _) => response,
            })
        };
        if !uses_store {
            return call.await;
        }
        let aborted = || ErrorData::internal_error("the call was aborted; it may have been applied", None);
        let mut response = self.service.workers.run(call).await.ok_or_else(aborted)??;
        if let (Some(digest), CallToolResponse::Complete(result)) = (digest, &mut response) {
            self.recent_calls.warn_if_repeated(digest, result);
        }
        Ok(response)
    }

    fn supported_protocol_versions(&self) -> Cow<'static, [ProtocolVersion]> {
        Cow::Borrowed(ProtocolVersion::known_up_to(&self.max_version))
    }
}
