//! Completes a connection string from a service file and the `PG*` variables.
//!
//! A URL that names a host takes nothing from the environment that could lead to another database or store, or
//! turn off verification.

use std::path::PathBuf;

use super::parameters::{KNOWN_PARAMETERS, Parameters, after_scheme};

/// Looks up an environment variable that is not empty.
pub(super) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// A connection string with its defaults.
pub(super) struct Settings {
    /// The parameters in the connection string and its service file.
    pub(super) explicit: Parameters,
    /// `explicit`, and the environment variables that apply.
    pub(super) all: Parameters,
    /// Whether the connection string is a URL that names a host.
    pub(super) url_names_host: bool,
    /// `PGUSER`, if it applies only after the server has refused the operating system's user.
    pub(super) fallback_user: Option<String>,
    pub(super) home: Option<PathBuf>,
}

impl Settings {
    pub(super) fn read(text: &str, variables: Variables<'_>) -> Result<Self, String> {
        let mut explicit = Parameters::parse(text)?;
        let has_host = explicit.has("host") || explicit.has("hostaddr");
        let url_names_host = after_scheme(text).is_some() && has_host && !explicit.has("service");
        let home = variables("HOME").map(PathBuf::from).or_else(std::env::home_dir);
        let mut service = explicit.get("service").map(str::to_owned);
        if service.is_none() && !url_names_host {
            service = variables("PGSERVICE");
        }
        if let Some(name) = service {
            let own = variables("PGSERVICEFILE").map(PathBuf::from);
            let own = own.or_else(|| Some(home.as_ref()?.join(".pg_service.conf")));
            let system =
                variables("PGSYSCONFDIR").map(|folder| PathBuf::from(folder).join("pg_service.conf"));
            explicit.fill_defaults(service_named(&name, own.into_iter().chain(system))?);
        }
        let mut all = explicit.clone();
        let mut fallback_user = None;
        for (name, variable) in
            KNOWN_PARAMETERS.iter().filter(|(name, it)| !it.is_empty() && !explicit.has(name))
        {
            let Some(value) = variables(variable) else { continue };
            match (*name, value.as_str()) {
                _ if !url_names_host => all.set(name, value)?,
                ("password" | "passfile" | "application_name" | "sslrootcert" | "sslcert" | "sslkey", _)
                | ("sslmode", "disable" | "require" | "verify-ca" | "verify-full") => all.set(name, value)?,
                ("connect_timeout", seconds) if seconds.parse::<i64>().is_ok() => all.set(name, value)?,
                // Without a database in the URL, the user name would also select the database.
                ("user", _) if explicit.has("dbname") => fallback_user = Some(value),
                ("port", "5432") | ("sslmode", "prefer") | ("gssencmode", "disable" | "prefer") => {}
                // Other programs would use another database than this one.
                ("port" | "dbname" | "hostaddr", _) => {
                    return Err(format!(
                        "{variable} is set, but the URL names a host; put {name} in the URL, or unset it"
                    ));
                }
                _ => tracing::warn!(
                    "{variable} is ignored, because the PostgreSQL URL names a host; put {name} in the URL"
                ),
            }
        }
        // Most likely the rest of the URL was in a shell variable that is not set.
        if all.is_empty() {
            return Err("no host or database is given, in the URL or in PGHOST or PGDATABASE".to_owned());
        }
        Ok(Self { explicit, all, url_names_host, fallback_user, home })
    }
}

/// The section `[name]` of the first file that has it.
fn service_named(name: &str, files: impl Iterator<Item = PathBuf>) -> Result<Parameters, String> {
    for file in files.filter(|file| file.exists()) {
        let text = crate::text::read(&file).map_err(|why| format!("{}: {why}", file.display()))?;
        let mut lines = (1..).zip(text.lines().map(str::trim));
        if !lines.any(|(_, line)| line.starts_with(&format!("[{name}]"))) {
            continue;
        }
        let mut service = Parameters::default();
        for (number, line) in lines.take_while(|(_, line)| !line.starts_with('[')) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let mut one = Parameters::default();
            let set = match line.split_once('=') {
                None => Err("expected NAME=VALUE".to_owned()),
                Some(("service", _)) => Err("a service cannot name another service".to_owned()),
                Some((name, value)) => one.set(name, value),
            };
            set.map_err(|why| format!("{}, line {number}: {why}", file.display()))?;
            service.fill_defaults(one);
        }
        return Ok(service);
    }
    Err(format!("the service {name:?} is not defined in PGSERVICEFILE, ~/.pg_service.conf or PGSYSCONFDIR"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_cannot_redirect_a_url_that_names_a_host() {
        let redirecting = ["PGPORT", "PGDATABASE", "PGHOSTADDR"];
        for variable in redirecting {
            let only = |name: &str| (name == variable).then(|| "1".to_owned());
            let error = Settings::read("postgres://db", &only).err().expect(variable);
            assert!(error.starts_with(variable), "{error}");
        }
        let everything = |name: &str| match name {
            "PGSSLMODE" => Some("no-verify".to_owned()),
            _ if redirecting.contains(&name) => None,
            _ => Some("1".to_owned()),
        };
        let taken = |text| {
            let Settings { explicit, all, fallback_user, .. } =
                Settings::read(text, &everything).expect(text);
            let names = KNOWN_PARAMETERS
                .iter()
                .map(|(name, _)| *name)
                .filter(|name| all.has(name) && !explicit.has(name));
            (names.collect::<Vec<_>>().join(" "), fallback_user.is_some())
        };
        let harmless = "application_name connect_timeout passfile password sslcert sslkey sslrootcert";
        assert_eq!(taken("postgres://db"), (harmless.to_owned(), false));
        assert_eq!(taken("postgres:///d?hostaddr=::1"), (harmless.to_owned(), true));
    }
}
