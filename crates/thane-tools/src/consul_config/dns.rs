//! The settings of the DNS server, apart from its addresses.

use std::net::{IpAddr, SocketAddr};

use thane_config::duration;

use super::{InvalidInput, Outcome, Translation};

const SERVICE_TTL: &str = "dns_config.service_ttl";
const NODE_TTL: &str = "dns_config.node_ttl";

impl Translation<'_> {
    pub(super) fn dns(&mut self) -> Result<(), InvalidInput> {
        if let Some(domain) = self.source.text("domain")? {
            self.set("domain", domain.trim_end_matches('.'), &["domain"]);
        }
        if let Some(only_passing) = self.source.bool("dns_config.only_passing")? {
            self.set(
                "dns_only_passing",
                only_passing,
                &["dns_config.only_passing"],
            );
        }
        self.response_limits()?;
        self.recursors()?;
        self.ttl()
    }

    /// Consul's defaults differ from Thane's, and clients may depend on them.
    fn response_limits(&mut self) -> Result<(), InvalidInput> {
        const TRUNCATE: &str = "dns_config.enable_truncate";
        const UDP_LIMIT: &str = "dns_config.udp_answer_limit";
        const LIMIT: &str = "dns_config.a_record_limit";

        // With the flag, Consul's clients fetch the remaining records over TCP.
        let is_partial = self.source.bool(TRUNCATE)? != Some(true);
        self.set("dns_omit_truncation", is_partial, &[TRUNCATE]);
        let limit = if is_partial {
            self.source.int(UDP_LIMIT)?.unwrap_or(3)
        } else {
            0
        };
        self.set("dns_small_udp_address_limit", limit, &[UDP_LIMIT]);
        if let Some(limit) = self.source.int(LIMIT)? {
            self.set("dns_address_limit", limit, &[LIMIT]);
        }
        Ok(())
    }

    fn recursors(&mut self) -> Result<(), InvalidInput> {
        let mut recursors = self.source.texts("recursors")?;
        recursors.extend(self.source.text("recursor")?);
        let (addresses, names): (Vec<_>, Vec<_>) = recursors
            .into_iter()
            .partition(|text| text.parse::<IpAddr>().is_ok() || text.parse::<SocketAddr>().is_ok());
        if !names.is_empty() {
            let consequence = format!(
                "A recursor must be an IP address, so DNS would not forward to {}.",
                names.join(", ")
            );
            self.lose("recursors", &consequence, "Replace it with its address.");
        }
        if !addresses.is_empty() {
            self.set("recursors", addresses, &["recursors", "recursor"]);
        }
        Ok(())
    }

    /// Thane has one TTL for all records. Use the shortest of Consul's TTLs, so that no client can
    /// cache a service for longer than before.
    fn ttl(&mut self) -> Result<(), InvalidInput> {
        let services = self.source.map(SERVICE_TTL)?;
        let nodes = self.source.duration(NODE_TTL)?;
        if services.is_empty() && nodes.is_none() {
            return Ok(());
        }
        let others = if services.contains_key("*") {
            None
        } else {
            Some("0s")
        };
        let mut ttls = Vec::new();
        for text in services.into_values().chain(nodes).chain(others) {
            let ttl = duration::parse(text)
                .map_err(|error| self.source.invalid(SERVICE_TTL, &error.to_string()))?;
            ttls.push((ttl, text));
        }
        ttls.sort_unstable();
        if let [(shortest, text), .., (longest, _)] = ttls[..]
            && shortest != longest
        {
            let note = format!(
                "Thane has one TTL for all records. dns_ttl is the shortest that applied in \
                 Consul, {text}."
            );
            self.explain(&[SERVICE_TTL, NODE_TTL], Outcome::Unsupported, &note);
        }
        if let Some((_, shortest)) = ttls.first() {
            self.set("dns_ttl", *shortest, &[SERVICE_TTL, NODE_TTL]);
        }
        Ok(())
    }
}
