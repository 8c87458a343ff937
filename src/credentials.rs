//! Credentials that can change while a program runs.
//!
//! A [`CredentialsProvider`] is asked for every new connection, so a password can be rotated without a
//! restart. Its answer overrides the credentials in the URL. Open connections are not affected.
//!
//! ```no_run
//! use std::sync::Arc;
//! use redfence::DistributedLock;
//! use redfence::credentials::CredentialsFile;
//!
//! let locks = DistributedLock::builder()
//!     .nodes(["rediss://a", "rediss://b", "rediss://c"])
//!     .credentials(Arc::new(CredentialsFile::open("/run/secrets/redis")?))
//!     .build()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::{fmt, io};

use crate::sync::Mutex;

/// A password, with an optional user name. `Debug` shows neither.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    user: Option<String>,
    password: String,
}

impl Credentials {
    /// A password for the user in the URL, or for the server's default user. It is not percent-decoded.
    pub fn new(password: impl Into<String>) -> Self {
        Self { user: None, password: password.into() }
    }

    /// Overrides the user in the URL.
    #[must_use]
    pub fn with_user(self, user: impl Into<String>) -> Self {
        Self { user: Some(user.into()), ..self }
    }

    /// The user name, if it overrides the one in the URL.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// The password.
    pub fn password(&self) -> &str {
        &self.password
    }

    pub(crate) fn apply(&self, settings: redis::RedisConnectionInfo) -> redis::RedisConnectionInfo {
        let settings = settings.set_password(&self.password);
        match &self.user {
            Some(user) => settings.set_username(user),
            None => settings,
        }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

/// Supplies the credentials for each new connection.
pub trait CredentialsProvider: Send + Sync + fmt::Debug {
    /// Returns the credentials for the server at `address`: `host:port`, or the path of a socket.
    ///
    /// Connecting waits for the call, which has 10 s or the request timeout if that is longer, so cache slow
    /// lookups. An error fails this connection attempt only. Its text appears in errors and logs, and must
    /// not contain a secret.
    fn credentials<'a>(&'a self, address: &'a str) -> CredentialsFuture<'a>;
}

/// The result of [`CredentialsProvider::credentials`].
pub type CredentialsFuture<'a> = Pin<Box<dyn Future<Output = io::Result<Credentials>> + Send + 'a>>;

/// Fixed credentials for every server.
impl CredentialsProvider for Credentials {
    fn credentials<'a>(&'a self, _: &'a str) -> CredentialsFuture<'a> {
        Box::pin(std::future::ready(Ok(self.clone())))
    }
}

/// Reads the credentials from a file for each new connection.
///
/// The file has one line with the password, or two lines with the user name and the password. A byte
/// order mark, blank lines and whitespace around a line are ignored. If the file becomes unreadable or
/// invalid, a warning is logged and the last valid credentials are used.
#[derive(Debug)]
pub struct CredentialsFile {
    path: PathBuf,
    last_valid: Mutex<Credentials>,
}

impl CredentialsFile {
    /// Reads the file for the first time.
    ///
    /// # Errors
    /// The file is unreadable or invalid. The error names the file and quotes none of it.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        Ok(Self { last_valid: Mutex::new(read(&path)?), path })
    }
}

impl CredentialsProvider for CredentialsFile {
    fn credentials<'a>(&'a self, _: &'a str) -> CredentialsFuture<'a> {
        Box::pin(async {
            let path = self.path.clone();
            // A pipe, such as the shell's `<(command)`, can be read only once.
            let reread = move || match path.metadata() {
                Ok(file) if !file.is_file() => None,
                _ => Some(read(&path)),
            };
            let current = tokio::task::spawn_blocking(reread).await?;
            let mut last_valid = self.last_valid.lock();
            match current {
                Some(Ok(credentials)) => *last_valid = credentials,
                Some(Err(error)) => tracing::warn!(%error, "keeping the previous credentials"),
                None => {}
            }
            Ok(last_valid.clone())
        })
    }
}

fn read(path: &Path) -> io::Result<Credentials> {
    let invalid = |why| io::Error::new(io::ErrorKind::InvalidData, why);
    crate::text::read(path)
        .and_then(|text| parse(&text).map_err(invalid))
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

fn parse(text: &str) -> Result<Credentials, String> {
    const EXPECTED: &str = "expected a password, or a user name and a password on two lines";
    let lines: Vec<_> = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty()).collect();
    if let Some((number, _)) = lines.iter().find(|(_, line)| line.contains(char::is_control)) {
        return Err(format!("line {number} contains a control character"));
    }
    match lines[..] {
        [] => Err(format!("the file is empty; {EXPECTED}")),
        [(_, password)] => Ok(Credentials::new(password)),
        [(_, user), (_, password)] => Ok(Credentials::new(password).with_user(user)),
        [_, _, (number, _), ..] => Err(format!("unexpected text at line {number}; {EXPECTED}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_holds_a_password_or_a_user_and_a_password() {
        assert_eq!(parse("a:b %40#,\n"), Ok(Credentials::new("a:b %40#,")));
        assert_eq!(parse("\nuser \n\n secret"), Ok(Credentials::new("secret").with_user("user")));
        for (text, expected) in [(" \n", "empty"), ("a\n\nb\nsecret", "line 4"), ("a\nsecret\0", "line 2")] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[tokio::test]
    async fn an_invalid_or_missing_file_keeps_the_last_valid_credentials() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "secret-1").unwrap();
        let provider = CredentialsFile::open(file.path()).unwrap();
        for text in ["secret-2", "", "a\nb\nc"] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(provider.credentials("a:1").await.unwrap().password(), "secret-2");
        }
        drop(file);
        assert_eq!(provider.credentials("a:1").await.unwrap().password(), "secret-2");
        assert!(!format!("{provider:?}").contains("secret"));
    }
}
