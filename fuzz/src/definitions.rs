//! Service and check definitions.

use std::time::Duration;

use thane_services::definition::{CheckDefinition, files, request};
use thane_services::document::{self, Format};

pub(crate) fn definition_hcl(data: &[u8]) {
    let Ok(text) = str::from_utf8(data) else {
        return;
    };
    let Ok(tree) = document::parse(text, Format::Hcl) else {
        return;
    };
    match files::read("a.hcl", text, &tree, Format::Hcl) {
        Ok(found) => {
            for service in &found.services {
                assert!(!service.definition.service.id.is_empty());
                service.definition.checks.iter().for_each(makes_sense);
            }
            found
                .checks
                .iter()
                .for_each(|check| makes_sense(&check.definition));
        }
        Err(problems) => {
            assert!(problems.iter().all(|problem| problem.is_error) && !problems.is_empty());
        }
    }
}

pub(crate) fn definition_request(data: &[u8]) {
    if let Ok(defined) = request::service(data) {
        assert!(!defined.service.id.is_empty());
        defined.checks.iter().for_each(makes_sense);
    }
    if let Ok(check) = request::check(data) {
        makes_sense(&check);
    }
    if let Ok(external) = request::external(data) {
        assert!(!external.node.is_empty());
        drop(external.ensure_address());
    }
    drop(request::report(data));
}

fn makes_sense(check: &CheckDefinition) {
    assert!(
        check.interval >= Duration::from_secs(1) && !check.timeout.is_zero(),
        "{check:?}"
    );
    assert!(
        check.success_before_passing > 0 && check.failures_before_critical > 0,
        "{check:?}"
    );
}
