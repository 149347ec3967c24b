//! Diagnoses why the configured voters have not formed an authority.

use std::net::{IpAddr, SocketAddr};

use thane_core::identity::{IdentityReport, Mode, Role, Standing};

/// Maximum number of members listed in an error as examples of valid names.
const NAMED_MAX: usize = 8;

/// Names the voters whose role does not let them vote, if there are any.
pub(super) fn lacking_role(voters: &[String], report: &IdentityReport) -> Option<String> {
    let lacking = report.members.iter().filter(|member| {
        matches!(member.standing, Standing::Valid { role, .. } if role < Role::Voter)
            && voters.iter().any(|voter| **voter == *member.name)
    });
    let names: Vec<_> = lacking.map(|member| &*member.name).collect();
    (report.mode == Mode::Required && !names.is_empty()).then(|| {
        format!(
            "the voters {} do not have the role voter; each needs a join token with -role=voter",
            names.join(", ")
        )
    })
}

/// Explains to the operator why these voters have not started. `members` lists all members and
/// their addresses.
pub(super) fn what_is_missing(voters: &[String], members: &[(&str, SocketAddr)]) -> String {
    let is_member = |voter: &&String| members.iter().any(|(name, _)| name == voter);
    let strangers: Vec<_> = voters
        .iter()
        .filter(|voter| !is_member(voter))
        .map(|voter| described(voter, members))
        .collect();
    if strangers.is_empty() {
        return format!(
            "the voters {} are waiting for each other; for the first start, all must be running \
             with the same list of voters and a data directory",
            voters.join(", ")
        );
    }
    let mut known: Vec<_> = members
        .iter()
        .map(|(name, _)| *name)
        .take(NAMED_MAX)
        .collect();
    if members.len() > NAMED_MAX {
        known.push("...");
    }
    if voters
        .iter()
        .filter(|voter| !is_member(voter))
        .all(|voter| meant(voter, members).is_none())
    {
        return format!(
            "the voters {} have not joined yet, and all are required for the first start. Voters \
             are listed by member name, and must be in this cell; the current members are {}",
            strangers.join(", "),
            known.join(", ")
        );
    }
    format!(
        "the voters include {}, but no member has such a name; use member names on every node. The \
         current members are {}",
        strangers.join(", "),
        known.join(", ")
    )
}

fn described(voter: &str, members: &[(&str, SocketAddr)]) -> String {
    match meant(voter, members) {
        Some(name) => format!("{voter:?} (did you mean {name:?}?)"),
        None => format!("{voter:?}"),
    }
}

/// Guesses the one member that a wrong name refers to. The operator may have given an address,
/// added a port or domain, or used different case, as other software expects.
fn meant<'a>(voter: &str, members: &[(&'a str, SocketAddr)]) -> Option<&'a str> {
    let addr = voter.parse::<SocketAddr>().ok();
    let ip = addr
        .map(|it| it.ip())
        .or_else(|| voter.parse::<IpAddr>().ok());
    let host = voter.rsplit_once(':').map_or(voter, |(host, _port)| host);
    let label = host.split('.').next().unwrap_or(host);
    let mut fitting = members.iter().filter(|(name, at)| match ip {
        Some(ip) => at.ip() == ip && addr.is_none_or(|addr| addr == *at),
        None => [host, label]
            .iter()
            .any(|candidate| candidate.eq_ignore_ascii_case(name)),
    });
    let first = fitting.next()?;
    fitting.next().is_none().then_some(first.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_voter_is_reported_with_a_suggestion() {
        let members: Vec<(&str, SocketAddr)> = [
            ("a", "10.0.0.1:7946"),
            ("b", "10.0.0.2:7946"),
            ("B2", "10.0.0.2:7947"),
        ]
        .map(|(name, at)| (name, at.parse().unwrap()))
        .to_vec();
        for (voter, member) in [
            ("A", Some("a")),
            ("a:7946", Some("a")),
            ("a.example.com", Some("a")),
            ("A.example.com:7946", Some("a")),
            ("b2", Some("B2")),
            ("10.0.0.1", Some("a")),
            ("10.0.0.2:7947", Some("B2")),
            ("10.0.0.2", None),
            ("10.0.0.9", None),
            ("web-9", None),
        ] {
            assert_eq!(meant(voter, &members), member, "{voter}");
        }
        let said = |voters: &[&str]| {
            let voters: Vec<String> = voters.iter().map(|voter| (*voter).to_owned()).collect();
            what_is_missing(&voters, &members)
        };
        assert_eq!(
            said(&["a", "A", "web-9"]),
            "the voters include \"A\" (did you mean \"a\"?), \"web-9\", but no member has such a \
             name; use member names on every node. The current members are a, b, B2"
        );
        assert!(said(&["a", "web-9"]).starts_with("the voters \"web-9\" have not joined yet"));
        assert!(said(&["a", "b"]).starts_with("the voters a, b are waiting for each other"));
    }
}
