//! `thane voters adopt`: chooses between this cluster's Raft log and another.

use thane_term::format::plural;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};
use thane_wire::rpc::{AdoptLog, Adoption};

use super::FORCE;
use crate::connection::{call, with_connection};

pub(super) fn flags() -> FlagSet {
    with_connection(FlagSet::new(
        "voters adopt [flags] ID",
        "Admit the members of another Raft log",
        "Lets the members of another Raft log join this cluster. 'thane doctor' shows the ID of a \
         refused member's log. They bring their store and topics along, including deletions, and \
         set their consistent keys aside. The command prints what it knows will be lost.\n\
         \n\
         Voters that have a quorum and newer writes keep their log. To make them give it up, run \
         this command in their cluster, with -force and the ID of the log that remains. That log must \
         be a recovery of theirs, or have adopted it.\n\
         \n\
         This cannot be undone. Never adopt the log of a drill or of a copy while its agents run.",
    ))
    .flag(
        FORCE,
        "Reverse the direction: give up this cluster's log for log ID, and lose the writes that ID lacks.",
    )
    .mixed()
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [log] = parsed.args() else {
        return Err(Failure::Usage("Expected one log ID."));
    };
    let request = AdoptLog::new(log, parsed[FORCE]);
    let adoption = call(parsed, "changing the voters", &request)?;
    for line in report(&request, &adoption) {
        output.line(&line)?;
    }
    Ok(())
}

fn report(AdoptLog { log, force, .. }: &AdoptLog, adoption: &Adoption) -> Vec<String> {
    let Adoption {
        own_log,
        voter,
        writes,
        has_quorum,
        ..
    } = adoption;
    let (done, loser, winner) = if *force {
        let done = format!("Gave up log {own_log}. This cluster's members move to log {log}.");
        (done, own_log, log)
    } else {
        let done = format!("Adopted log {log}. Its members join when they next try their seeds.");
        (done, log, own_log)
    };

    let mut lines = vec![
        done,
        format!("They lose the consistent keys and locks that only log {loser} has."),
    ];
    if *writes > 0 {
        let writes = plural(*writes, "write");
        lines.push(format!(
            "Voter '{voter}' has at least {writes} that log {winner} lacks. It keeps its old \
             log in replaced/ in its data directory."
        ));
    }
    if *has_quorum {
        lines.push(format!(
            "The voters of log {log} have a quorum, so they keep their log if it has newer writes. \
             To make them give it up, run 'thane voters adopt -force {own_log}' there."
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_the_losses_and_a_quorum_that_stays() {
        let mut adoption = Adoption::default();
        adoption.own_log = "new".into();
        assert_eq!(report(&AdoptLog::new("old", false), &adoption).len(), 2);

        adoption.voter = "a".into();
        adoption.writes = 20;
        adoption.has_quorum = true;
        let text = report(&AdoptLog::new("old", false), &adoption).join("\n");
        assert!(text.contains("Voter 'a' has at least 20 writes that log new lacks."));
        assert!(text.contains("'thane voters adopt -force new' there"));
    }
}
