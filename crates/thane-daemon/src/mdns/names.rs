//! An agent's DNS names.
//!
//! Names are built from raw labels, never from escaped text: a cluster called `my cl` has the label
//! `_serf_my cl`, and is compared as such.

use domain::base::name::NameBuilder;

/// An owned domain name.
pub(super) type Name = domain::base::Name<Vec<u8>>;

/// Maximum length of a label in bytes. (RFC 1035, section 2.3.4.)
const LABEL_BYTES_MAX: usize = 63;

/// Maximum length of a name on the wire in bytes, including the length prefixes and the terminator.
const NAME_BYTES_MAX: usize = 255;

/// Why a name is not valid in DNS.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NameProblem {
    /// A label is empty or too long.
    #[error("\"{label}\" has a label of {} bytes, but DNS allows 1 to {LABEL_BYTES_MAX}", label.len())]
    Label {
        /// The label, with its prefix.
        label: String,
    },
    /// The whole name is too long.
    #[error("\"{name}\" needs {bytes} bytes, but DNS allows at most {NAME_BYTES_MAX}")]
    Name {
        /// The name.
        name: String,
        /// The name's size in bytes.
        bytes: usize,
    },
}

/// The names that an agent responds for. (hashicorp/mdns: `zone.go`.)
#[derive(Debug, Clone)]
pub(super) struct Names {
    /// `_serf_CLUSTER._tcp.local.`
    pub(super) service: Name,
    /// `NODE._serf_CLUSTER._tcp.local.`
    pub(super) instance: Name,
    /// The host name. As in Serf, it is not under `local.`, since it only links two records.
    pub(super) host: Name,
    /// `_services._dns-sd._udp.local.`, which enumerates the services.
    pub(super) enumeration: Name,
}

impl Names {
    pub(super) fn new(cluster: &str, node: &str, host: &str) -> Result<Self, NameProblem> {
        let service = service_text(cluster);
        Ok(Self {
            service: name(&service)?,
            instance: name(&format!("{}.{service}", node.trim_matches('.')))?,
            host: name(host)?,
            enumeration: name("_services._dns-sd._udp.local")?,
        })
    }
}

/// Returns the name of a cluster's service.
pub(super) fn service(cluster: &str) -> Result<Name, NameProblem> {
    name(&service_text(cluster))
}

fn service_text(cluster: &str) -> String {
    format!("_serf_{}._tcp.local", cluster.trim_end_matches('.'))
}

/// Builds a name by splitting `text` at dots, as Serf does, without any escaping.
fn name(text: &str) -> Result<Name, NameProblem> {
    let text = text.trim_matches('.');
    if let Some(label) = text
        .split('.')
        .find(|label| !(1..=LABEL_BYTES_MAX).contains(&label.len()))
    {
        return Err(NameProblem::Label {
            label: label.to_owned(),
        });
    }
    // The wire form adds the first label's length and the empty label at the end.
    let too_long = || NameProblem::Name {
        name: text.to_owned(),
        bytes: text.len() + 2,
    };
    let mut name = NameBuilder::new_vec();
    for label in text.split('.') {
        name.append_label(label.as_bytes())
            .map_err(|_full| too_long())?;
    }
    name.into_name().map_err(|_full| too_long())
}

/// Whether two names are equal byte for byte, as Serf compares them. (DNS itself is
/// case-insensitive.)
pub(super) fn same(left: &Name, right: &Name) -> bool {
    left.as_slice() == right.as_slice()
}

/// Whether `instance` is `service` with at least one more label in front.
pub(super) fn is_instance_of(instance: &Name, service: &Name) -> bool {
    instance
        .iter_suffixes()
        .skip(1)
        .any(|suffix| suffix.as_slice() == service.as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(name: &Name) -> Vec<String> {
        let labels = name
            .iter()
            .map(|label| String::from_utf8_lossy(label.as_slice()).into_owned());
        labels.filter(|label| !label.is_empty()).collect()
    }

    #[test]
    fn labels_are_the_parts_between_dots_and_nothing_is_escaped() {
        let names = Names::new(r"my \cl", "web 1.example", "host").unwrap();
        assert_eq!(labels(&names.service), [r"_serf_my \cl", "_tcp", "local"]);
        assert_eq!(
            labels(&names.instance),
            ["web 1", "example", r"_serf_my \cl", "_tcp", "local"]
        );
        assert_eq!(labels(&names.host), ["host"]);
        assert!(is_instance_of(&names.instance, &names.service));
        assert!(!is_instance_of(&names.service, &names.service));
        assert!(!is_instance_of(&names.host, &names.service));
    }

    #[test]
    fn names_that_do_not_fit_are_named() {
        let long = "x".repeat(58);
        let problem = service(&long).unwrap_err();
        assert_eq!(
            problem.to_string(),
            format!("\"_serf_{long}\" has a label of 64 bytes, but DNS allows 1 to 63")
        );
        assert!(service(&"x".repeat(57)).is_ok());
        assert_eq!(
            service("a..b").unwrap_err(),
            NameProblem::Label {
                label: String::new()
            }
        );
        let many = vec!["y".repeat(60); 4].join(".");
        assert!(matches!(
            Names::new("cl", &many, "h"),
            Err(NameProblem::Name { bytes: 265, .. })
        ));
    }

    #[test]
    fn capitals_make_a_difference() {
        assert!(same(&service("cl").unwrap(), &service("cl").unwrap()));
        assert!(!same(&service("cl").unwrap(), &service("CL").unwrap()));
    }
}
