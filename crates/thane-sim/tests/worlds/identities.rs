//! Member identities: what they prevent, and that they never lock out a member that the operator
//! has admitted.

mod cells;
mod cluster;
mod crowds;
mod lifecycle;
mod promises;
mod revoked_publishers;
mod spot_checks;
mod sweep;
