//! The handlers as callers see them. A handler's command can contain secrets.

use std::collections::BTreeMap;

use thane::access::{Kind, Level, Principal};

/// How much a caller may see of the handlers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Names,
    /// Their scripts and the scripts' output.
    Scripts,
}

impl Detail {
    pub(crate) fn for_principal(principal: &Principal, agent: &str) -> Self {
        if principal.may(Kind::Agent, agent, Level::Write) {
            Self::Scripts
        } else {
            Self::Names
        }
    }
}

/// The name and the script of each handler, by `TYPE:NAME`.
#[derive(Debug, Default)]
pub(crate) struct HandlerList {
    names: BTreeMap<String, String>,
    scripts: BTreeMap<String, String>,
}

impl HandlerList {
    pub(crate) fn add(&mut self, filter: String, name: &str, script: &str) {
        self.names.insert(filter.clone(), name.to_owned());
        self.scripts.insert(filter, script.to_owned());
    }

    pub(crate) fn show(&self, detail: Detail) -> BTreeMap<String, String> {
        match detail {
            Detail::Names => self.names.clone(),
            Detail::Scripts => self.scripts.clone(),
        }
    }
}
