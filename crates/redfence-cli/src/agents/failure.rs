//! The exit code for each cause of a failed run.

use redfence_demo::agents::error::AgentsError;

use crate::exit::Exit;
use crate::failure::Failure;

impl From<AgentsError> for Failure {
    fn from(error: AgentsError) -> Self {
        let (exit, next) = match &error {
            AgentsError::Config(config) => return config.clone().into(),
            AgentsError::Acquire(acquire) => return acquire.clone().into(),
            AgentsError::OutOfRange(_) => (Exit::Usage, None),
            AgentsError::NoneToTakeOver => (Exit::Usage, None),
            AgentsError::Vectors { .. } => (
                Exit::Usage,
                Some(r#"write each line as {"key": "a", "text": "some text", "embedding": [0.1, 0.9]}"#),
            ),
            AgentsError::AlreadyThere => (
                Exit::Configuration,
                Some(
                    "use another file; to see what is in this one, run redfence agents check --memory sqlite:PATH",
                ),
            ),
            AgentsError::NotFilled => (
                Exit::Configuration,
                Some("run redfence agents fill --memory sqlite:PATH with the same file"),
            ),
            AgentsError::Memory(_) => (
                Exit::Configuration,
                Some("check that the directory of the --memory file exists and is writable"),
            ),
            AgentsError::Stopped => (Exit::Interrupted, None),
            AgentsError::Exited { status, .. } => (exit_of_agent(status.code()), None),
            _ => (Exit::Internal, None),
        };
        let failure = Self::new(exit, error);
        match next {
            Some(step) => failure.next(step),
            None => failure,
        }
    }
}

/// Passes on the exit code of an agent, which names the cause.
fn exit_of_agent(code: Option<i32>) -> Exit {
    let known = [Exit::Usage, Exit::NoQuorum, Exit::NotAcquired, Exit::Configuration];
    known.into_iter().find(|exit| code == Some(i32::from(exit.code()))).unwrap_or(Exit::Internal)
}
