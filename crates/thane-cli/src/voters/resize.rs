//! `thane voters resize`: changes the capacity of the consistent keys.

use thane::consistent::limits::LONG_KEY_BYTES_MAX;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::ChangeOrder;

use crate::connection::{call, with_connection};

pub(super) fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "voters resize [flags] SIZE",
        "Change the capacity of the consistent keys",
        "Sets the capacity of the consistent keys to SIZE, from 1MiB to 1GiB, and allows keys of \
         up to 8 KiB. Every voter, and every agent with a full replica, holds all keys in memory.",
    ))
    .example("thane voters resize 512MiB")
    .mixed()
}

/// Returns the number of mebibytes in a size such as `512MiB` or `1GiB`.
fn mebibytes(size: &str) -> Option<u64> {
    let (number, unit) = size.split_at(size.find(char::is_alphabetic)?);
    let factor = match unit.to_ascii_lowercase().as_str() {
        "mib" | "mb" | "m" => 1,
        "gib" | "gb" | "g" => 1024,
        _ => return None,
    };
    Some(u64::from(number.trim().parse::<u32>().ok()?) * factor)
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let size = if let [size] = parsed.args() {
        mebibytes(size)
    } else {
        None
    };
    let size = size.ok_or(Failure::Usage("Expected one size, such as 512MiB or 1GiB."))?;
    let request = ChangeOrder {
        change: "resize".to_owned(),
        member: (size << 20).to_string(),
    };
    call(parsed, "resizing the consistent keys", &request)?;
    output.line(&format!(
        "The consistent keys can now hold {size} MiB, with keys of up to {} KiB.",
        LONG_KEY_BYTES_MAX >> 10
    ))?;
    Ok(output.line(&format!(
        "When they are full, each member that uses them needs about {} MiB of memory, and each \
         voter up to {} MiB.",
        2 * size,
        6 * size
    ))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_a_unit() {
        let sizes = [
            "512MiB", "1gb", "64 M", "512", "1.5GiB", "-1MiB", "1TiB", "MiB",
        ]
        .map(mebibytes);
        assert_eq!(
            sizes,
            [
                Some(512),
                Some(1024),
                Some(64),
                None,
                None,
                None,
                None,
                None
            ]
        );
    }
}
