//! The voters and the groups of machines, each of which has one configuration file.

use thane::identity::{Grant, Role};
use thane_term::format::for_terminal;
use thane_term::output::Failure;

/// Maximum length of a name, as for `validate_node_names`.
const NAME_BYTES_MAX: usize = 128;

/// A voter, or a group of machines that share a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host {
    pub(super) name: String,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Voter,
    Group,
}

impl Host {
    /// Accepts only a name that is safe as a file name, a host name and an argument in a shell.
    pub(super) fn new(name: &str, kind: Kind) -> Result<Self, Failure> {
        let host = Self {
            name: name.to_owned(),
            kind,
        };
        if name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        {
            return Ok(host);
        }
        Err(Failure::with_hint(
            format!("Invalid name of {}.", host.describe()),
            format!(
                "Use 1 to {NAME_BYTES_MAX} letters, digits, '.', '-' and '_', and start with a \
                 letter or a digit. Addresses belong in -seeds."
            ),
        ))
    }

    pub(super) fn file_name(&self) -> String {
        format!("{}.toml", self.name)
    }

    pub(super) fn grant(&self) -> Result<Grant, thane::Error> {
        match self.kind {
            Kind::Voter => Grant::new(&self.name, Role::Voter),
            Kind::Group => Ok(Grant::for_non_voters()),
        }
    }

    fn describe(&self) -> String {
        let kind = if self.kind == Kind::Voter {
            "voter"
        } else {
            "group"
        };
        format!("the {kind} '{}'", for_terminal(&self.name))
    }
}

/// Returns the `wanted` hosts that are not `present` yet.
///
/// # Errors
/// If two hosts have the same name. Case is ignored, as it is in DNS and on some file systems.
pub(super) fn missing(wanted: Vec<Host>, present: &[Host]) -> Result<Vec<Host>, Failure> {
    let mut missing = Vec::new();
    for host in wanted.into_iter().filter(|host| !present.contains(host)) {
        if let Some(other) = present
            .iter()
            .chain(&missing)
            .find(|other| other.name.eq_ignore_ascii_case(&host.name))
        {
            let problem = format!(
                "Nothing was written, because {} has the name of {}.",
                host.describe(),
                other.describe()
            );
            return Err(Failure::with_hint(
                problem,
                "Give each voter and each group a different name.",
            ));
        }
        missing.push(host);
    }
    Ok(missing)
}
