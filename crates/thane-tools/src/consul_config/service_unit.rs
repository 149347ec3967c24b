//! Warns about translated settings that the packaged systemd unit does not permit.

use std::path::Path;

use thane_daemon::systemd;
use thane_term::unix_socket;

use super::Translation;

impl Translation<'_> {
    pub(super) fn service_unit(&mut self) {
        let text = |key| self.settings.get(key).and_then(serde_json::Value::as_str);
        let addresses = ["http_addr", "rpc_addr"]
            .into_iter()
            .filter_map(text)
            .flat_map(|list| list.split(','));
        let sockets = addresses.filter_map(|address| {
            unix_socket::path(address.trim_start_matches("https://"))?.parent()
        });
        for directory in text("data_dir").map(Path::new).into_iter().chain(sockets) {
            if directory.is_absolute()
                && !systemd::UNIT_WRITES
                    .iter()
                    .any(|own| directory.starts_with(own))
            {
                self.report.warn(format!(
                    "The packaged systemd service cannot write to {}. {}",
                    directory.display(),
                    systemd::write_remedy(directory)
                ));
            }
        }
        for file in ["http_cert_file", "http_key_file", "join_token_file"]
            .into_iter()
            .filter_map(text)
        {
            if systemd::UNIT_HIDES
                .iter()
                .any(|hidden| Path::new(file).starts_with(hidden))
            {
                self.report.warn(format!(
                    "The packaged systemd service cannot see {file}. Move the file below /etc."
                ));
            }
        }
    }
}
