//! systemd accepts the unit that `docs/how-to/topics.md` prints.

use std::process::Command;

use crate::installed;
use crate::served::{Folder, block};

const PAGE: &str = include_str!("../../../../docs/how-to/topics.md");

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn systemd_accepts_the_unit_of_a_subscriber() {
    let Some(programs) = installed("systemd-analyze") else {
        return;
    };
    let folder = Folder::new("systemd");
    // The check requires an executable that exists. The script itself is tested with the manual's
    // other examples.
    let unit = block(PAGE, "ini", "[Unit]").replace("/usr/local/bin/follow-deploys", "/bin/true");
    let mut analyze = Command::new(programs.join("bin/systemd-analyze"));
    let output = analyze
        .args(["verify", &folder.write("deploys.service", &unit)])
        .output()
        .unwrap();
    // An unknown key is only a warning.
    assert!(
        output.status.success()
            && !String::from_utf8_lossy(&output.stderr).contains("deploys.service"),
        "{output:?}"
    );
}
