//! The node's name, storage, role in Raft, logs and metrics.

use std::path::Path;

use serde_json::json;
use thane_term::host;

use super::{InvalidInput, Outcome, Translation};

/// Consul's names for the settings that make an agent a server.
const SERVER: &[&str] = &["server", "bootstrap", "bootstrap_expect"];

impl Translation<'_> {
    pub(super) fn node(&mut self) -> Result<(), InvalidInput> {
        let source = self.source;
        for (consul, thane) in [
            ("node_name", "node_name"),
            ("syslog_facility", "syslog_facility"),
            ("telemetry.statsd_address", "statsd_addr"),
            ("telemetry.statsite_address", "statsite_addr"),
        ] {
            if let Some(text) = source.text(consul)? {
                self.set(thane, text, &[consul]);
            }
        }
        for name in ["disable_coordinates", "enable_syslog", "rejoin_after_leave"] {
            if let Some(is_on) = source.bool(name)? {
                self.set(name, is_on, &[name]);
            }
        }
        if let Some(is_json) = source.bool("log_json")? {
            self.set(
                "log_format",
                if is_json { "json" } else { "text" },
                &["log_json"],
            );
        }
        if let Some(datacenter) = source.text("datacenter")? {
            self.set("datacenter", datacenter.to_lowercase(), &["datacenter"]);
        }
        let meta = source.map("node_meta")?;
        if !meta.is_empty() {
            self.set("tags", json!(meta), &["node_meta"]);
        }
        if let Some(level) = source.text("log_level")? {
            let level = match &*level.to_uppercase() {
                "ERROR" => "ERR".to_owned(),
                "WARNING" => "WARN".to_owned(),
                level => level.to_owned(),
            };
            self.set("log_level", level, &["log_level"]);
        }
        // Consul's defaults make clients leave on both signals, and servers on neither.
        let is_server = source.bool("server")?.unwrap_or(false);
        for (name, default) in [
            ("leave_on_terminate", !is_server),
            ("skip_leave_on_interrupt", is_server),
        ] {
            self.set(name, source.bool(name)?.unwrap_or(default), &[name]);
        }
        self.storage()?;
        self.voters(is_server)
    }

    fn storage(&mut self) -> Result<(), InvalidInput> {
        let consuls = self.source.text("data_dir")?;
        let Some(directory) = self
            .options
            .data_dir
            .clone()
            .or_else(|| consuls.map(sibling))
        else {
            self.report.warn(
                "Without a data directory, the agent loses its registered services and rotated \
                 gossip keys when it restarts. To keep them, pass -data-dir=DIR.",
            );
            return Ok(());
        };
        if consuls.is_some_and(|consuls| Path::new(&directory).starts_with(consuls)) {
            self.report.require(format!(
                "{directory} is part of Consul's data directory, which you will remove. Pass a \
                 different -data-dir."
            ));
        }
        if Path::new(&directory).is_relative() {
            self.report.warn(format!(
                "{directory} is relative to the agent's working directory. To change it, pass \
                 -data-dir=DIR."
            ));
        }
        // Consul always remembers the other members across a restart.
        self.set(
            "snapshot_path",
            Path::new(&directory)
                .join("members.snapshot")
                .display()
                .to_string(),
            &[],
        );
        self.set("data_dir", directory, &["data_dir"]);
        Ok(())
    }

    fn voters(&mut self, is_server: bool) -> Result<(), InvalidInput> {
        let source = self.source;
        self.set("kv", "consistent", &[]);
        let name = source
            .text("node_name")?
            .map_or_else(host::name, str::to_owned);
        let is_voter =
            is_server && !source.is_on("read_replica") && !source.is_on("non_voting_server");
        let expected = source.int("bootstrap_expect")?.filter(|count| *count > 0);
        // One server of a larger cluster may have `bootstrap`, but then it also has seeds.
        let has_seeds = source.is_on("retry_join") || source.is_on("start_join");
        let is_alone = expected == Some(1) || source.bool("bootstrap")? == Some(true) && !has_seeds;
        let mut voters = self.options.voters.clone();
        if voters.is_empty() && is_voter && is_alone {
            voters.push(name.clone());
        }
        if voters.is_empty() {
            if is_voter {
                let message = "This agent is a server, and the files do not name the other \
                               servers. Pass the node names of all servers, as 'consul operator \
                               raft list-peers' shows them: -voters=a,b,c.";
                self.report.require(message);
                self.explain(SERVER, Outcome::Translated, "voters, from -voters");
            } else {
                self.explain(
                    SERVER,
                    Outcome::NotNeeded,
                    "An agent is a voter only if voters names it.",
                );
                self.report.warn(
                    "Pass the names of the servers as -voters=a,b,c, so that this agent can report \
                     a missing voter.",
                );
            }
            return Ok(());
        }
        if is_voter && !voters.contains(&name) {
            self.report.require(format!(
                "This agent is a server, but -voters does not include its name, '{name}'."
            ));
        }
        if let Some(expected) = expected.filter(|count| *count != voters.len() as i64) {
            self.report.warn(format!(
                "bootstrap_expect is {expected}, but there are {} voters.",
                voters.len()
            ));
        }
        if voters.contains(&name) {
            self.require_data_dir("A voter");
            // Otherwise a change of the host name would silently remove a voter.
            self.set("node_name", name, &[]);
        }
        self.set("voters", voters, SERVER);
        Ok(())
    }

    /// Reports a problem unless there is a data directory. `user` names the feature that needs one.
    pub(super) fn require_data_dir(&mut self, user: &str) {
        if !self.settings.contains_key("data_dir") {
            self.report.require(format!(
                "{user} needs a data directory, and the files name none. Pass -data-dir=DIR."
            ));
        }
    }
}

/// Chooses a data directory next to Consul's, so that both agents can run at the same time.
fn sibling(consuls: &str) -> String {
    let consuls = consuls.trim_end_matches('/');
    match consuls.rsplit_once("consul") {
        Some((before, after)) => format!("{before}thane{after}"),
        None => format!("{consuls}-thane"),
    }
}
