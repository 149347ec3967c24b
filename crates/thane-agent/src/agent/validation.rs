//! A dry run of the agent's startup, for `thane services validate`. It uses the same validation code as a real startup.

use thane_order::{Order, StartError};
use thane_services::Registry;

use super::settings::{Settings, flags};
use super::start::checked_protocol;
use super::supervise::invalid_level;
use super::{config, host};
use crate::logging::LogLevel;

/// The messages that an agent would print about its configuration files.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The warnings that the agent would print at startup, plus required settings that are missing unless a flag supplies them.
    pub(crate) warnings: Vec<String>,
    /// The errors that would prevent the agent from starting.
    pub(crate) errors: Vec<String>,
}

/// Checks files and directories as one configuration, as if each were given with `-config-dir`. No address is resolved or bound,
/// and the data directory is not opened.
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
    errors.extend(settings.tuning.check().err());
    errors.extend(settings.serving.read_tls().err());
    let mut warnings = settings.warnings.clone();
    if let (Some(address), None) = (settings.serving.exposed_http_addr(), &settings.rpc_auth) {
        warnings.push(format!(
            "Warning: http_addr {address} is not a loopback address, so the agent will not start unless it is given a token; \
             these files do not set rpc_auth"
        ));
    }
    match check_voters(&settings) {
        Ok(()) => {}
        Err(StartError::NoFolder { name }) => warnings.push(format!(
            "Warning: {name} is one of the voters, so the agent will not start unless it is given -data-dir; these files do \
             not set data_dir"
        )),
        Err(error) => errors.push(error.to_string()),
    }
    let definitions = settings.definitions;
    if definitions.services.is_empty() && definitions.checks.is_empty() {
        warnings.push("Warning: these files define no service and no check".to_owned());
    }
    errors.extend(Registry::validate(definitions).iter().map(ToString::to_string));
    Findings { warnings, errors }
}

fn check_voters(settings: &Settings) -> Result<(), StartError> {
    let (voters, groups) = &settings.order;
    if voters.is_empty() {
        return Ok(());
    }
    let mut order = Order::voters(voters).groups(*groups);
    if let Some(folder) = &settings.data_dir {
        order = order.folder(folder);
    }
    order.check(&settings.node_name.clone().unwrap_or_else(host::name))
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
    fn every_startup_failure_is_an_error() {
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
            (r#"{"http_addr": "127.0.0.1:1", "http_cert_file": "/none", "http_key_file": "/none"}"#, "HTTPS"),
            (r#"{"order_voters": ["a", "a"]}"#, "appears twice"),
        ] {
            let errors = errors(&[web, ("b.json", text)]);
            assert!(matches!(&errors[..], [error] if error.contains(expected)), "{expected}: {errors:?}");
        }
        assert_eq!(errors(&[web, ("b.json", &check("web")), ("c.toml", "node_name = \"a\"")]), [""; 0]);
    }

    #[test]
    fn a_missing_setting_that_a_flag_could_add_is_a_warning() {
        let directory = TestDirectory::new("validation-flags");
        let file = directory.path("a.json");
        for (text, expected) in [
            (r#"{"http_addr": "0.0.0.0:8500"}"#, true),
            (r#"{"http_addr": "0.0.0.0:8500", "rpc_auth": "secret"}"#, false),
            (r#"{"http_addr": "127.0.0.1:8500"}"#, false),
            (r#"{"node_name": "a", "order_voters": ["a"]}"#, true),
            (r#"{"node_name": "b", "order_voters": ["a"]}"#, false),
        ] {
            std::fs::write(&file, text).unwrap();
            let Findings { warnings, errors } = validate(&[file.display().to_string()]);
            let warns = warnings.iter().any(|warning| warning.contains("will not start unless"));
            assert_eq!((warns, errors), (expected, vec![]), "{text}");
        }
    }

    #[test]
    fn every_problem_of_every_file_is_listed() {
        let errors =
            errors(&[("a.hcl", "service {\nnaem = \"a\"\nprot = 1\n}"), ("b.hcl", "check {\nx = 1\n}")]);
        let places: Vec<_> = errors.iter().filter_map(|error| error.split(": ").next()).collect();
        assert_eq!(places, ["a.hcl:2:1", "a.hcl:3:1", "b.hcl:2:1"]);
    }
}
