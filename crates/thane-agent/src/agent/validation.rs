//! A dry run of the agent's start, for `thane services validate`. Every verdict comes from the code that the start itself runs.

use thane_services::Registry;

use super::config;
use super::settings::{Settings, flags};
use super::start::checked_protocol;
use super::supervise::invalid_level;
use crate::logging::LogLevel;

/// The messages that an agent would print about its configuration files.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Messages that the agent would print before it starts.
    pub(crate) warnings: Vec<String>,
    /// The reasons why it would not start.
    pub(crate) errors: Vec<String>,
}

/// Checks files and directories as one configuration, as if each were given with `-config-dir`. Nothing that depends on the host is
/// checked, such as whether an address can be bound.
pub(crate) fn validate(paths: &[String]) -> Findings {
    // The agent stops at the first invalid file, but someone who is fixing them wants to see all of them.
    let mut errors = config::file_errors(paths);
    if !errors.is_empty() {
        return Findings { errors, ..Findings::default() };
    }
    let arguments: Vec<_> = paths.iter().map(|path| format!("-{}={path}", config::FILES_FLAG)).collect();
    let flags = flags();
    let parsed = flags.parse(&arguments).map_err(|mistake| mistake.to_string());
    let settings = match parsed.and_then(|parsed| Settings::read(&parsed)) {
        Ok(settings) => settings,
        Err(error) => return Findings { errors: vec![error], ..Findings::default() },
    };
    errors.extend(LogLevel::parse(&settings.log_level).err().map(|unknown| invalid_level(&unknown)));
    errors.extend(checked_protocol(settings.protocol).err());
    errors.extend(settings.key_and_profile().err());
    let Settings { mut warnings, definitions, .. } = settings;
    if definitions.services.is_empty() && definitions.checks.is_empty() {
        warnings.push("Warning: these files define no service and no check".to_owned());
    }
    errors.extend(Registry::validate(definitions).iter().map(ToString::to_string));
    Findings { warnings, errors }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::test_directory::TestDirectory;

    fn errors(files: &[(&str, &str)]) -> Vec<String> {
        let directory = TestDirectory::new("validation");
        for (name, text) in files {
            std::fs::write(directory.path(name), text).unwrap();
        }
        let path = directory.path("").display().to_string();
        validate(std::slice::from_ref(&path)).errors.iter().map(|error| error.replace(&path, "")).collect()
    }

    #[test]
    fn whatever_stops_the_agent_is_an_error() {
        let web = ("a.json", r#"{"service": {"name": "web"}}"#);
        let check =
            |service| format!(r#"{{"check": {{"name": "c", "service_id": "{service}", "ttl": "1m"}}}}"#);
        let huge = format!(r#"{{"service": {{"name": "db", "tags": ["{}"]}}}}"#, "x".repeat(70_000));
        for (text, expected) in [
            (&*check("webb"), "b.json:1:11: Unknown service ID \"webb\""),
            (&huge, "b.json:1:13: the size of the definition in bytes is 700"),
            (r#"{"servcie": {"name": "db"}}"#, "servcie"),
            (r#"{"log_level": "loud"}"#, "Invalid log level"),
            (r#"{"encrypt_key": "?"}"#, "Invalid encryption key"),
            (r#"{"http_kv": "disk"}"#, "Invalid http_kv"),
        ] {
            let errors = errors(&[web, ("b.json", text)]);
            assert!(matches!(&errors[..], [error] if error.contains(expected)), "{expected}: {errors:?}");
        }
        assert_eq!(errors(&[web, ("b.json", &check("web")), ("c.toml", "node_name = \"a\"")]), [""; 0]);
    }

    #[test]
    fn every_problem_of_every_file_is_listed() {
        let errors =
            errors(&[("a.hcl", "service {\nnaem = \"a\"\nprot = 1\n}"), ("b.hcl", "check {\nx = 1\n}")]);
        let places: Vec<_> = errors.iter().filter_map(|error| error.split(": ").next()).collect();
        assert_eq!(places, ["a.hcl:2:1", "a.hcl:3:1", "b.hcl:2:1"]);
    }
}
