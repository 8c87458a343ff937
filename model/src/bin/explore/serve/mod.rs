//! `explore serve`: the explorer's web server.
//!
//! Pages are rendered on the server and are readable without JavaScript; states are computed from the path in
//! the URL. Scripts add the stepper's controls and save page loads. Nothing is loaded from other hosts.

mod error;
mod graphs;
mod pages;
mod paths;
mod run;
mod selection;
mod ways;

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::rejection::{FormRejection, PathRejection};
use axum::extract::{Form, Path, Query, RawQuery, Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};

use redfence_model::world::question;

use crate::file::TraceFile;
use crate::output;
use error::PageError;
use graphs::{Graphs, Knowledge};
pub(crate) use pages::tour::files as lesson_files;
use paths::ShortestPaths;
use run::{Refusal, Runs};
use selection::{Export, SelectedTrace};

/// The state that all requests share.
struct AppState {
    paths: ShortestPaths,
    graphs: Graphs,
    runs: Runs,
    files: Vec<TraceFile>,
}

impl AppState {
    fn knowledge(&self) -> Knowledge<'_> {
        Knowledge { graphs: &self.graphs, runs: &self.runs }
    }
}

type QueryParameters = Query<HashMap<String, String>>;
type FormResult = Result<Form<HashMap<String, String>>, FormRejection>;
type PageResult = Result<Response, PageError>;

/// The content security policy, which allows resources from this server only.
const SECURITY_POLICY: &str = "default-src 'none'; style-src 'self' 'unsafe-inline'; \
    script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
    frame-ancestors 'none'";

/// Serves the explorer until `stop` is set.
pub(crate) fn serve(port: u16, files: Vec<TraceFile>, stop: &Arc<AtomicBool>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&format!("no runtime: {error}")),
    };
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let served = runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        output::print_line(&format!("http://{address}/   (Ctrl-C ends it)"));
        for (index, file) in files.iter().enumerate() {
            output::print_line(&format!("http://{address}/file/{}   {}", index + 1, file.name));
        }
        let app = Arc::new(AppState {
            paths: ShortestPaths::default(),
            graphs: Graphs::default(),
            runs: Runs::default(),
            files,
        });
        // The server has no persistent state, so it needs no graceful shutdown.
        tokio::select! {
            served = async { axum::serve(listener, router(app)).await } => served,
            () = stopped(stop.clone()) => Ok(()),
        }
    });
    // Searches that are still under way end with the process.
    runtime.shutdown_background();
    match served {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => report_error(&format!(
            "port {port} of 127.0.0.1 is in use; choose another with `explore serve --port PORT`"
        )),
        Err(error) => report_error(&format!("{address}: {error}")),
    }
}

fn report_error(reason: &str) -> ExitCode {
    eprintln!("explore: {reason}");
    ExitCode::FAILURE
}

async fn stopped(stop: Arc<AtomicBool>) {
    while !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn router(app: Arc<AppState>) -> Router {
    Router::new()
        .route("/", get(front_page))
        .route("/scenarios", get(matrix))
        .route("/tour", get(tour))
        .route("/tour/{lesson}", get(lesson))
        .route("/states", get(states))
        .route("/models", get(models))
        .route("/models/{scenario}/{property}", get(model_trace))
        .route("/semaphore", get(semaphore))
        .route("/trace/{scenario}/{property}", get(trace))
        .route("/trace/{scenario}/{property}/{export}", get(trace_export))
        .route("/path/{scenario}", get(path))
        .route("/path/{scenario}/{export}", get(path_export))
        .route("/file/{number}", get(file))
        .route("/compare", get(compare))
        .route("/run", get(run_page).post(run_start))
        .route("/run/progress", get(run_progress))
        .route("/run/cancel", post(run_cancel))
        .route("/style.css", get(|| asset("text/css", pages::STYLE)))
        .route("/stepper.js", get(|| asset("text/javascript", pages::STEPPER_SCRIPT)))
        .route("/app.js", get(|| asset("text/javascript", include_str!("app.js"))))
        .route("/favicon.ico", get(|| asset("image/svg+xml", include_str!("icon.svg"))))
        .fallback(not_found)
        .method_not_allowed_fallback(wrong_method)
        .layer(middleware::from_fn(check_origin))
        .with_state(app)
}

async fn asset(kind: &'static str, text: &'static str) -> Response {
    ([(CONTENT_TYPE, format!("{kind}; charset=utf-8"))], text).into_response()
}

/// Rejects requests whose `Host` is not local, and cross-origin requests other than GET.
async fn check_origin(request: Request, next: Next) -> Response {
    let headers = request.headers();
    let refused = !is_local(headers) || (request.method() != "GET" && is_cross_origin(headers));
    let mut response = if refused {
        PageError::new(StatusCode::FORBIDDEN, "this page is only for 127.0.0.1 and localhost").into_response()
    } else {
        next.run(request).await
    };
    response
        .headers_mut()
        .entry(CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static(SECURITY_POLICY));
    response
}

fn is_local(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    ["127.0.0.1", "localhost"].contains(&name)
}

fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    text(ORIGIN)
        .is_some_and(|origin| Some(origin) != text(HOST).map(|host| format!("http://{host}")).as_deref())
}

async fn not_found(request: Request) -> PageError {
    PageError::new(StatusCode::NOT_FOUND, format!("there is no page {}", request.uri().path()))
}

async fn wrong_method(request: Request) -> PageError {
    let method = request.method();
    let path = request.uri().path();
    PageError::new(StatusCode::METHOD_NOT_ALLOWED, format!("{method} is not allowed at {path}"))
}

/// Runs a slow handler on the blocking thread pool.
async fn run_blocking(job: impl FnOnce() -> PageResult + Send + 'static) -> PageResult {
    tokio::task::spawn_blocking(job).await.unwrap_or_else(|_| {
        Err(PageError::new(StatusCode::INTERNAL_SERVER_ERROR, "this page is broken; please report it"))
    })
}

fn page(markup: maud::Html) -> PageResult {
    Ok(([(CONTENT_TYPE, "text/html; charset=utf-8")], markup.into_string()).into_response())
}

/// Serves the first lesson. A URL with a query is redirected to the table of scenarios, because releases up
/// to 0.4 serve that table at `/`. `app.js` does the same for a URL with a fragment.
async fn front_page(RawQuery(query): RawQuery) -> PageResult {
    match query.filter(|query| !query.is_empty()) {
        Some(query) => Ok(Redirect::temporary(&format!("/scenarios?{query}")).into_response()),
        None => run_blocking(|| page(pages::tour::lesson(None)?)).await,
    }
}

async fn matrix(State(app): State<Arc<AppState>>) -> PageResult {
    page(pages::matrix::page(&app.runs.outcomes()))
}

async fn tour() -> PageResult {
    page(pages::tour::page())
}

async fn lesson(segments: Result<Path<String>, PathRejection>) -> PageResult {
    let Path(name) = segments?;
    run_blocking(move || page(pages::tour::lesson(Some(&name))?)).await
}

async fn states() -> Redirect {
    Redirect::temporary(&format!("/path/{}", pages::states::SMALL_PAIR[0]))
}

async fn models() -> PageResult {
    page(pages::models::page())
}

async fn model_trace(
    State(app): State<Arc<AppState>>,
    segments: Result<Path<(String, String)>, PathRejection>,
) -> PageResult {
    let Path((scenario, property)) = segments?;
    run_blocking(move || page(pages::models::trace(&app.paths, &scenario, &property)?)).await
}

async fn semaphore() -> PageResult {
    run_blocking(|| page(pages::semaphore::page())).await
}

async fn trace(
    State(app): State<Arc<AppState>>,
    segments: Result<Path<(String, String)>, PathRejection>,
    Query(query): QueryParameters,
) -> PageResult {
    let Path((scenario, property)) = segments?;
    run_blocking(move || {
        let at = selection::parse_step(&query)?;
        let selected = SelectedTrace::shortest(&app.paths, &scenario, &property, paths::PAGE_TIMEOUT)?;
        page(pages::trace::page(&selected, at, None, &app.knowledge())?)
    })
    .await
}

async fn trace_export(
    State(app): State<Arc<AppState>>,
    segments: Result<Path<(String, String, String)>, PathRejection>,
) -> PageResult {
    let Path((scenario, property, export)) = segments?;
    run_blocking(move || {
        let export = Export::named(&export)?;
        let selected = paths::retry_while_pending(|| {
            SelectedTrace::shortest(&app.paths, &scenario, &property, paths::PAGE_TIMEOUT)
        })?;
        pages::export::response(&selected, export)
    })
    .await
}

async fn path(
    State(app): State<Arc<AppState>>,
    segments: Result<Path<String>, PathRejection>,
    Query(query): QueryParameters,
) -> PageResult {
    let Path(scenario) = segments?;
    run_blocking(move || {
        let selected = SelectedTrace::chosen(&scenario, &query)?;
        page(pages::trace::page(
            &selected,
            selection::parse_step(&query)?,
            selected.origin(&app.paths).as_ref(),
            &app.knowledge(),
        )?)
    })
    .await
}

async fn path_export(
    segments: Result<Path<(String, String)>, PathRejection>,
    Query(query): QueryParameters,
) -> PageResult {
    let Path((scenario, export)) = segments?;
    run_blocking(move || {
        let export = Export::named(&export)?;
        let selected = paths::retry_while_pending(|| SelectedTrace::chosen(&scenario, &query))?;
        pages::export::response(&selected, export)
    })
    .await
}

async fn file(
    State(app): State<Arc<AppState>>,
    segments: Result<Path<usize>, PathRejection>,
    Query(query): QueryParameters,
) -> PageResult {
    let Path(number) = segments?;
    page(pages::file::page(&app.files, number, selection::parse_step(&query)?)?)
}

async fn compare(State(app): State<Arc<AppState>>, Query(query): QueryParameters) -> PageResult {
    run_blocking(move || page(pages::compare::page(&app.paths, &query)?)).await
}

async fn run_page(State(app): State<Arc<AppState>>, Query(query): QueryParameters) -> PageResult {
    let chosen = selection::scenario(query.get("scenario").map_or(question::CUSTOM, String::as_str))?;
    page(pages::run::page(&app.runs.status(Some(chosen.name)), &chosen, None))
}

async fn run_start(State(app): State<Arc<AppState>>, form: FormResult) -> PageResult {
    let Form(form) = form?;
    let Some(name) = form.get("scenario") else {
        return Err(PageError::new(StatusCode::BAD_REQUEST, "the parameter `scenario` is missing"));
    };
    let shown = selection::scenario(name)?;
    let start = || {
        let asked = selection::from_form(&shown, &form)?;
        let address = selection::question_url(asked.name);
        app.runs.start(asked, &form).map(|()| address)
    };
    let (status, reason) = match start() {
        Ok(address) => return Ok(Redirect::to(&address).into_response()),
        Err(Refusal::Busy) => (
            StatusCode::CONFLICT,
            "the explorer runs one search at a time, and another had not ended".to_owned(),
        ),
        Err(Refusal::Invalid(error)) => match error.bad_request_text() {
            Some(reason) => (StatusCode::BAD_REQUEST, reason.to_owned()),
            None => return Err(error),
        },
    };
    let refused = pages::run::Refused { reason: &reason, form: &form };
    let markup = pages::run::page(&app.runs.status(Some(shown.name)), &shown, Some(&refused));
    Ok((status, page(markup)).into_response())
}

async fn run_progress(State(app): State<Arc<AppState>>, Query(query): QueryParameters) -> Response {
    axum::Json(app.runs.status(query.get("scenario").map(String::as_str))).into_response()
}

async fn run_cancel(State(app): State<Arc<AppState>>, form: FormResult) -> PageResult {
    let Form(form) = form?;
    let name = form.get("scenario").map(|name| selection::scenario(name)).transpose()?.map(|it| it.name);
    app.runs.cancel(name);
    Ok(Redirect::to(&selection::question_url(name.unwrap_or(question::CUSTOM))).into_response())
}
