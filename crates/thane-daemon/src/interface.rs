//! The machine's network interfaces, by device name.

use std::io;

/// Lists every address of the machine, with its interface.
///
/// # Errors
/// Any error from the operating system.
pub fn addresses() -> io::Result<Vec<if_addrs::Interface>> {
    if_addrs::get_if_addrs()
}

/// Returns the device name of an interface. The system lists an address under its label instead,
/// such as `eth0:1`.
pub fn device(name: &str) -> &str {
    name.split(':').next().unwrap_or_default()
}

/// Whether an address listed under `listed` has the label `wanted`, or is on the device `wanted`.
pub fn is_on(listed: &str, wanted: &str) -> bool {
    listed == wanted || device(listed) == wanted
}

/// Whether an interface with this name exists, with or without an address.
#[cfg(target_os = "linux")]
pub fn exists(name: &str) -> bool {
    use rustix::net::{AddressFamily, SocketType, netdevice::name_to_index, socket};
    let asked = socket(AddressFamily::INET, SocketType::DGRAM, None)
        .and_then(|socket| name_to_index(socket, device(name)));
    asked.is_ok()
}

/// Whether an interface with this name exists. Interfaces without an address are not detected on
/// this platform.
#[cfg(not(target_os = "linux"))]
pub fn exists(name: &str) -> bool {
    addresses().is_ok_and(|all| all.iter().any(|address| is_on(&address.name, name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_is_not_the_name_of_an_interface() {
        assert!(is_on("eth0:1", "eth0") && is_on("eth0:1", "eth0:1") && is_on("eth0", "eth0"));
        assert!(!is_on("eth0", "eth0:1") && !is_on("eth0:2", "eth0:1") && !is_on("eth01", "eth0"));
        assert!(exists("lo") && !exists("nowhere0"));
    }
}
